//! Access to the data: decides what a request means, and whether its sender may do that.

use std::sync::Arc;

use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::{Code, Plane};
use odgm_shard_server::containment::planted_panic;
use uuid::Uuid;

use super::caller::{Caller, loggable};
use super::conditions::Conditions;
use super::error::{HttpError, Result};
use super::headers::{accepts_events, add_request_id};
use super::seats::{Kind, Seat};
use super::site::Site;
use super::target::{Objects, Parameters, Target, parse_parameters, take_flag};
use super::{events, file, lines, past, single, topic, whole};
use crate::clients::request::is_change;
use crate::config::DataAccess;

/// The parameters that make a read of one key a list.
const LIST_PARAMETERS: [&str; 9] = ["end", "count", "where", "sum", "min", "max", "index", "tally", "pack"];
/// The administrative operations that GET allows.
const INQUIRIES: [&str; 5] = ["list", "status", "snapshots", "overview", "slow"];

pub(super) async fn serve(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(seat): Extension<Arc<Seat>>,
    request: Request,
) -> Result<Response> {
    let (head, body) = request.into_parts();
    let (keys, headers) = (&site.client.options().keys, &head.headers);
    planted_panic("http", head.uri.path());
    let mut parameters = parse_parameters(&head.uri)?;
    let records = site.context.member.records();
    let target = match Target::parse(keys, &head.uri, &mut parameters)? {
        None => Target::captured(&records, &head.uri, &mut parameters)?,
        target => target,
    };
    let Some(mut target) = target else {
        let message = format!("no such path; the keys of this cluster start with /{}/", keys.root());
        return Err(HttpError::new(Code::NotFound, message));
    };
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    check_enabled(site.data, is_read)?;
    // Taken before the login is checked, so that no later change of the users is missed.
    let mut access = site.access.clone();
    access.mark_unchanged();
    let visitor = site.admit(&caller, headers).await?;
    let conditions = Conditions::parse(headers)?;
    if let Target::Objects(objects) = &mut target {
        if let Some((partition, known)) = objects.partition.zip(records.collections.get(&objects.collection))
            && partition.0 >= known.record.spec.partitions
        {
            visitor.check_query(&objects.key(keys)?)?;
            let mut refusal = former_partition(known.record.spec.partitions);
            refusal.message =
                format!("the collection has only the partitions 0 to {}", known.record.spec.partitions - 1);
            return Err(refusal.into());
        }
        objects.select_captured(&records, &mut parameters)?;
        let client = past::client_at(&site.client, parameters.get("at"))?;
        if let Err(error) = Box::pin(topic::resolve(&client, objects, &head.method, &parameters)).await {
            // The error describes stored keys.
            visitor.check_query(&objects.key(keys)?)?;
            return Err(error);
        }
        if is_read {
            objects.select_raw(&mut parameters)?;
        }
        if is_read && objects.plane == Plane::Data {
            objects.select_samples(&mut parameters)?;
        }
    }
    let without_forbidden = |objects: Objects| {
        let key = objects.of_earlier().and_then(|earlier| earlier.key(keys).ok());
        let is_allowed = key.is_some_and(|key| visitor.check_query(&key).is_ok());
        Objects { earlier: objects.earlier.filter(|_| is_allowed), ..objects }
    };
    match target {
        Target::Meta(key) | Target::Admin(key) if is_read => {
            visitor.check_query(&key)?;
            if parameters.get("op").is_some_and(|op| !INQUIRIES.contains(&op.as_str())) {
                return Err(wrong_method("this operation needs POST", "POST"));
            }
            seat.check_ordinary().and_then(|()| conditions.check_untagged())?;
            single::inquire(&site, key, parameters).await
        }
        Target::Admin(key) if head.method == Method::POST => {
            add_request_id(headers, &mut parameters)?;
            let rid =
                parameters.entry("rid".into()).or_insert_with(|| Uuid::new_v4().simple().to_string()).clone();
            let allowed = visitor.check_query(&key).and_then(|()| seat.check_ordinary());
            let op = parameters.get("op").map(String::as_str);
            let allowed = allowed.and_then(|()| conditions.check_operation(op.unwrap_or_default()));
            // Logged first, because the caller may leave. The node that makes the change logs its result.
            if let Some(op) = op.filter(|op| is_change(op)) {
                tracing::info!(
                    op = %loggable(op),
                    key = %loggable(&key),
                    user = visitor.0.as_ref().map(|user| display(loggable(&user.name))),
                    address = %caller.address,
                    forwarded_for = caller.forwarded_for.as_ref().map(display),
                    rid = %loggable(&rid),
                    refused = allowed.as_ref().err().map(|error| error.refusal.code.name()),
                    "administrative change requested over HTTP"
                );
            }
            allowed?;
            single::administer(&site, key, parameters, (headers, body)).await
        }
        Target::Meta(_) => Err(wrong_method("metadata can only be read", "GET, HEAD")),
        Target::Admin(_) => Err(wrong_method("administration uses GET and POST", "GET, HEAD, POST")),
        Target::Objects(objects) if !is_read => {
            let objects = as_command(objects, &head.method, &mut parameters)?;
            visitor.check_query(&objects.key(keys)?)?;
            let objects = without_forbidden(objects);
            single::command(&site, &seat, (objects, parameters, conditions), (headers, body)).await
        }
        Target::Objects(objects) => {
            let key = objects.key(keys)?;
            visitor.check_query(&key)?;
            if take_flag(&mut parameters, "file")? {
                let seat = seat.occupy(Kind::Lists)?;
                return Box::pin(file::download(site.clone(), seat, (objects, parameters), headers)).await;
            }
            let is_list = objects.is_array
                || objects.has_wildcard()
                || LIST_PARAMETERS.iter().any(|name| parameters.contains_key(*name));
            match objects.plane {
                Plane::Command => Err(wrong_method("a command needs POST", "POST")),
                Plane::Event if accepts_events(headers) && !objects.is_array => {
                    visitor.check_subscribe(&key)?;
                    events::stream(&site, &seat, objects, parameters, (headers, access)).await
                }
                Plane::Near if is_list => {
                    Err(HttpError::new(Code::Unsupported, "over HTTP, @near reads only single keys"))
                }
                Plane::Data | Plane::Near if !is_list => {
                    seat.check_ordinary()?;
                    single::read(&site, without_forbidden(objects), parameters, &conditions).await
                }
                Plane::Data | Plane::Near | Plane::Event => {
                    conditions.check_untagged()?;
                    let seat = seat.occupy(Kind::Lists)?;
                    match whole::is_wanted(&objects, &parameters) {
                        true => Box::pin(whole::stream(site.clone(), seat, objects, parameters)).await,
                        false => lines::stream(site.clone(), seat, objects, parameters).await,
                    }
                }
            }
        }
    }
}

fn check_enabled(data: DataAccess, is_read: bool) -> Result<()> {
    let what = match data {
        DataAccess::Off => "access to the data",
        DataAccess::ReadOnly if !is_read => "writing",
        DataAccess::ReadOnly | DataAccess::ReadWrite => return Ok(()),
    };
    Err(HttpError::new(Code::Forbidden, format!("{what} over HTTP is off: set http.data to true")))
}

/// Turns a write into the command that it means.
fn as_command(objects: Objects, method: &Method, parameters: &mut Parameters) -> Result<Objects> {
    let implied = match (objects.plane, method) {
        _ if objects.is_array => return Err(wrong_method("a list can only be read", "GET, HEAD")),
        (Plane::Data | Plane::Command, &Method::POST) => None,
        (Plane::Data, &Method::PUT) => Some("put"),
        (Plane::Data, &Method::DELETE) => Some("delete"),
        (Plane::Data, _) => return Err(wrong_method("unknown method", "GET, HEAD, PUT, DELETE, POST")),
        (Plane::Command, _) => return Err(wrong_method("a command needs POST", "POST")),
        (Plane::Near | Plane::Event, _) => {
            return Err(wrong_method("these keys can only be read", "GET, HEAD"));
        }
    };
    if implied.is_some_and(|op| parameters.insert("op".into(), op.into()).is_some()) {
        return Err(HttpError::new(Code::InvalidParameter, format!("{method} takes no op: use POST")));
    }
    if objects.has_wildcard() {
        return Err(HttpError::new(
            Code::InvalidKey,
            "wildcards in the object or entry of a write are not allowed",
        ));
    }
    Ok(Objects { plane: Plane::Command, ..objects })
}

fn wrong_method(message: &str, allowed: &'static str) -> HttpError {
    let error = HttpError::new(Code::Unsupported, message).with_status(StatusCode::METHOD_NOT_ALLOWED);
    error.with_header(header::ALLOW, allowed)
}
