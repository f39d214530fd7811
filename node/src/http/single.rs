//! Requests with a single reply: reads of one key, commands and administration. This file translates between
//! headers and parameters.

use std::time::Duration;

use axum::body::{Body as HttpBody, HttpBody as _};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use odgm_shard::client::RawRequest;
use odgm_shard::object::ObjectKey;
use odgm_shard::protocol::request::Body;
use odgm_shard::protocol::{Attachment, Code, Plane, Refusal};
use odgm_transport::KeyExpr;
use odgm_transport::session::Sample;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;

use super::error::{HttpError, Result};
use super::site::Site;
use super::target::{Objects, Parameters};

/// Maximum size of a request body: that of a transaction.
const BODY_BYTES: u32 = 32 << 20;
/// Timeout for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The writer's attachment, in base64.
const ATTACHMENT: HeaderName = HeaderName::from_static("odgm-attachment");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

pub(super) async fn read(
    site: &Site,
    objects: Objects,
    mut parameters: Parameters,
    headers: &HeaderMap,
) -> Result<Response> {
    // A response cannot be left out.
    parameters.remove("missing");
    let sample = site.client.send_raw(request(site, objects, parameters, Body::default()).await?).await?;
    let numbers = numbers(&sample)?;
    let (tag, mut described) = (entity_tag(&numbers), describe(&numbers));
    let lists = |name| {
        let is_current = |listed: &str| ["*", &tag].contains(&listed.trim().trim_start_matches("W/"));
        Ok::<_, HttpError>(text(headers, &name)?.map(|tags| tags.split(',').any(is_current)))
    };
    if lists(header::IF_MATCH)? == Some(false) {
        let refusal = Refusal::new(Code::Conflict, format!("the object is at revision {}", numbers.revision));
        let error = HttpError::from(refusal.with("revision", numbers.revision));
        return Err(error.with_status(StatusCode::PRECONDITION_FAILED));
    }
    if lists(header::IF_NONE_MATCH)? == Some(true) {
        return Ok((StatusCode::NOT_MODIFIED, described).into_response());
    }
    described.insert(header::CONTENT_TYPE, media_type(&sample.encoding));
    described.extend(
        HeaderValue::try_from(&sample.encoding).map(|it| (HeaderName::from_static("odgm-encoding"), it)),
    );
    let attachment = HeaderValue::try_from(STANDARD.encode(&numbers.user)).ok().filter(|it| !it.is_empty());
    described.extend(attachment.map(|attachment| (ATTACHMENT, attachment)));
    Ok((described, sample.payload.unwrap_or_default()).into_response())
}

pub(super) async fn command(
    site: &Site,
    objects: Objects,
    mut parameters: Parameters,
    (headers, body): (&HeaderMap, HttpBody),
) -> Result<Response> {
    let is_conditional = add_conditions(headers, &mut parameters)?;
    add_request_id(headers, &mut parameters)?;
    let _waiting = parameters.contains_key("wait").then(|| site.open_stream()).transpose()?;
    let (body, _memory) = receive(site, headers, body).await?;
    let needs_value = parameters.get("op").is_some_and(|op| op == "put");
    let body =
        if needs_value { Body { payload: Some(body.payload.unwrap_or_default()), ..body } } else { body };
    let is_on_partition = objects.pattern.is_empty();
    let sent = site.client.send_raw(request(site, objects, parameters, body).await?).await;
    let sample = sent.map_err(HttpError::from).map_err(|error| match error.refusal.code {
        Code::Conflict | Code::Exists | Code::NotFound | Code::Compacted if is_conditional => {
            error.with_status(StatusCode::PRECONDITION_FAILED)
        }
        _ => error,
    })?;
    let (numbers, payload) = (numbers(&sample)?, sample.payload.unwrap_or_default());
    if is_on_partition {
        return Ok((describe(&numbers), json_response(&payload)).into_response());
    }
    let mut reply = json!({
        "revision": numbers.revision, "created_revision": numbers.created_revision, "version": numbers.version,
        "incarnation": incarnation(&numbers),
    });
    if numbers.expires_unix_ms != 0 {
        reply["expires_unix_ms"] = json!(numbers.expires_unix_ms);
    }
    if !payload.is_empty() {
        reply["value"] = json!(String::from_utf8_lossy(&payload));
    }
    Ok((describe(&numbers), json_response(reply.to_string().as_bytes())).into_response())
}

/// Reads metadata, or the state of the cluster.
pub(super) async fn inquire(site: &Site, key: KeyExpr<'static>, parameters: Parameters) -> Result<Response> {
    let request = RawRequest { key, collection: None, parameters, body: Body::default(), changes: false };
    Ok(json_response(&site.client.send_raw(request).await?.payload.unwrap_or_default()))
}

pub(super) async fn administer(
    site: &Site,
    key: KeyExpr<'static>,
    mut parameters: Parameters,
    (headers, body): (&HeaderMap, HttpBody),
) -> Result<Response> {
    add_request_id(headers, &mut parameters)?;
    let (body, _memory) = receive(site, headers, body).await?;
    let request = RawRequest { key, collection: None, parameters, body, changes: true };
    Ok(json_response(&site.client.send_raw(request).await?.payload.unwrap_or_default()))
}

/// Addresses a request for one object to its partition, whichever partition the path names.
async fn request(
    site: &Site,
    mut objects: Objects,
    parameters: Parameters,
    body: Body,
) -> Result<RawRequest> {
    if !objects.pattern.is_empty() {
        let key: ObjectKey = objects.pattern.parse().map_err(Refusal::from)?;
        objects.partition = Some(site.client.partition(&objects.collection, &key.object).await?);
    }
    let (key, changes) = (objects.key(&site.client.options().keys)?, objects.plane == Plane::Command);
    Ok(RawRequest { key, collection: Some(objects.collection), parameters, body, changes })
}

/// Receives a body, and returns it with its share of the memory for bodies.
async fn receive(site: &Site, headers: &HeaderMap, body: HttpBody) -> Result<(Body, OwnedSemaphorePermit)> {
    let too_large =
        || Refusal::new(Code::TooLarge, format!("the body exceeds the limit of {BODY_BYTES} bytes"));
    let announced = body.size_hint().exact().unwrap_or_else(|| BODY_BYTES.into());
    let bytes = u32::try_from(announced).ok().filter(|bytes| *bytes <= BODY_BYTES);
    let bytes = bytes.ok_or_else(|| too_large().with("limit", BODY_BYTES))?;
    let receiving = async {
        let memory = site.bodies.clone().acquire_many_owned(bytes).await.ok()?;
        Some((axum::body::to_bytes(body, bytes as usize).await, memory))
    };
    let Ok(Some((payload, memory))) = tokio::time::timeout(BODY_TIMEOUT, receiving).await else {
        let error = HttpError::new(Code::Busy, format!("the body did not arrive within {BODY_TIMEOUT:?}"));
        return Err(error.with_status(StatusCode::REQUEST_TIMEOUT));
    };
    // The other cause is a lost connection, which gets no response.
    let payload = Some(payload.map_err(|_| too_large())?).filter(|payload| !payload.is_empty());
    let encoding = match text(headers, &header::CONTENT_TYPE)? {
        // curl sends this type unless it is given another.
        None | Some("application/x-www-form-urlencoded") => "",
        Some(media_type) => media_type,
    };
    let attachment = headers.get(ATTACHMENT).map(|encoded| STANDARD.decode(encoded)).transpose();
    let attachment = attachment.map_err(|_| invalid("Odgm-Attachment must be base64"))?.map(Bytes::from);
    Ok((Body { payload, encoding: encoding.to_owned(), attachment }, memory))
}

/// Returns whether the headers have a condition.
fn add_conditions(headers: &HeaderMap, parameters: &mut Parameters) -> Result<bool> {
    let (matching, not_matching) =
        (text(headers, &header::IF_MATCH)?, text(headers, &header::IF_NONE_MATCH)?);
    match matching {
        None => {}
        Some("*") => add(parameters, "if_present", "1")?,
        Some(tag) => {
            let tag = tag.trim_matches('"');
            let (incarnation, revision) = tag.split_once('-').unwrap_or(("", tag));
            revision.parse::<u64>().map_err(|_| invalid("If-Match must be *, or one ETag or revision"))?;
            add(parameters, "if_revision", revision)?;
            if !incarnation.is_empty() {
                add(parameters, "incarnation", incarnation)?;
            }
        }
    }
    match not_matching {
        None => {}
        Some("*") => add(parameters, "if_absent", "1")?,
        Some(_) => return Err(invalid("If-None-Match of a write must be *")),
    }
    Ok(matching.or(not_matching).is_some())
}

fn add_request_id(headers: &HeaderMap, parameters: &mut Parameters) -> Result<()> {
    text(headers, &IDEMPOTENCY_KEY)?.map_or(Ok(()), |rid| add(parameters, "rid", rid.trim_matches('"')))
}

fn add(parameters: &mut Parameters, name: &str, value: &str) -> Result<()> {
    match parameters.insert(name.to_owned(), value.to_owned()) {
        None => Ok(()),
        Some(_) => Err(invalid(&format!("{name} is given both as a parameter and in a header"))),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>> {
    let value = headers.get(name).map(HeaderValue::to_str).transpose();
    value.map_err(|_| invalid(&format!("the header {name} must be ASCII")))
}

fn numbers(sample: &Sample) -> Result<Attachment> {
    let numbers = sample.attachment.as_ref().and_then(Attachment::decode);
    numbers.ok_or_else(|| HttpError::new(Code::Internal, "the reply has no valid attachment"))
}

fn incarnation(numbers: &Attachment) -> String {
    format!("{:032x}", u128::from_be_bytes(numbers.incarnation))
}

/// Revisions start again in a new incarnation, so the tag has both.
fn entity_tag(numbers: &Attachment) -> String {
    format!("\"{}-{}\"", incarnation(numbers), numbers.revision)
}

fn describe(numbers: &Attachment) -> HeaderMap {
    let fields = [
        ("odgm-revision", numbers.revision),
        ("odgm-created-revision", numbers.created_revision),
        ("odgm-version", numbers.version),
        ("odgm-expires-unix-ms", numbers.expires_unix_ms),
    ];
    let known = fields.into_iter().filter(|(_, number)| *number != 0);
    let mut headers: HeaderMap =
        known.map(|(name, number)| (HeaderName::from_static(name), number.into())).collect();
    headers.extend(HeaderValue::try_from(entity_tag(numbers)).map(|tag| (header::ETAG, tag)));
    headers
}

/// zenoh's encodings are media types, except for its own.
fn media_type(encoding: &str) -> HeaderValue {
    let named = match encoding {
        "zenoh/string" => "text/plain; charset=utf-8",
        _ if encoding.starts_with("zenoh/") || !encoding.contains('/') => "application/octet-stream",
        _ => encoding,
    };
    HeaderValue::try_from(named).unwrap_or(HeaderValue::from_static("application/octet-stream"))
}

fn json_response(json: &[u8]) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], [json, b"\n"].concat()).into_response()
}

fn invalid(message: &str) -> HttpError {
    HttpError::new(Code::InvalidParameter, message)
}
