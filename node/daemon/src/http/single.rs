//! Requests with a single reply: reads of one key, commands and administration. This file turns replies into
//! responses.

use std::sync::Arc;

use axum::body::Body as HttpBody;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odgm_shard_client::RawRequest;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::refusal::{JSON, former_partition};
use odgm_shard_protocol::protocol::request::Body;
use odgm_shard_protocol::protocol::{Attachment, Code, Plane, Refusal};
use odgm_shard_server::ntp::unix_ms;
use odgm_shard_server::runtime::{Runtime, TokioRuntime};
use odgm_transport::KeyExpr;
use odgm_transport::session::Sample;
use serde_json::json;

use super::body::receive;
use super::conditions::{Conditions, Tag};
use super::error::{HttpError, Result};
use super::headers::{ATTACHMENT, add_request_id};
use super::past::client_at;
use super::preview::{self, Preview};
use super::seats::{Kind, Seat, busy};
use super::site::Site;
use super::target::{Objects, Parameters};
use super::write;
use crate::topics::{self, MAX_JSON_BYTES};

/// The longest preview of one key: the size limit of a value.
const MAX_PREVIEW_BYTES: usize = 8 << 20;

pub(super) async fn read(
    site: &Site,
    objects: Objects,
    mut parameters: Parameters,
    conditions: &Conditions,
) -> Result<Response> {
    // A response cannot be left out.
    parameters.remove("missing");
    let preview = Preview::take(&mut parameters, MAX_PREVIEW_BYTES)?;
    let with_value = parameters.get("keys").is_none_or(|keys| keys != "1");
    let decoder =
        objects.pattern.parse().ok().filter(|_| with_value).and_then(|key| objects.captured.decoder(&key));
    let client = client_at(&site.client, parameters.remove("at").as_ref())?;
    let mut found = client.send_raw(request(site, objects.clone(), parameters.clone()).await?).await;
    if let Some(earlier) = objects.of_earlier()
        && found.as_ref().is_err_and(|error| error.code() == Some(Code::NotFound))
    {
        found = Box::pin(client.send_raw(request(site, earlier, parameters).await?)).await;
    }
    let mut sample = found?;
    let numbers = numbers(&sample)?;
    let mut described = describe(&numbers);
    conditions.check_matching(tag(&numbers))?;
    if conditions.is_excluded(tag(&numbers)) {
        return Ok((StatusCode::NOT_MODIFIED, described).into_response());
    }
    let stored_bytes = sample.payload.as_ref().map_or(0, |payload| payload.len());
    if let Some(decoder) = decoder {
        let json = preview::extent(preview, MAX_JSON_BYTES)
            .json(&decoder, sample.payload.as_deref().unwrap_or_default());
        sample.payload = Some(json.map_err(|cause| undecodable(&cause))?.text.into());
        sample.encoding = JSON.to_owned();
        let name = HeaderValue::try_from(decoder.ros_type.name());
        described.extend(name.map(|name| (HeaderName::from_static("odgm-ros-type"), name)));
    }
    let reserved = site.memory.values.try_reserve(sample.size()).ok_or_else(|| busy("response_bytes"))?;
    described.insert(header::CONTENT_TYPE, media_type(&sample.encoding));
    described.extend(
        HeaderValue::try_from(&sample.encoding).map(|it| (HeaderName::from_static("odgm-encoding"), it)),
    );
    let attachment = HeaderValue::try_from(STANDARD.encode(&numbers.user)).ok().filter(|it| !it.is_empty());
    described.extend(attachment.map(|attachment| (ATTACHMENT, attachment)));
    let mut value = sample.payload.unwrap_or_default();
    if let Some(preview) = preview {
        described.insert("odgm-size", stored_bytes.into());
        value.truncate(preview.start(&value).len());
    }
    Ok((described, reserved.attach(value)).into_response())
}

fn undecodable(cause: &str) -> HttpError {
    HttpError::new(Code::Unsupported, format!("{cause}; raw=1 returns its bytes"))
        .with_status(StatusCode::UNPROCESSABLE_ENTITY)
}

pub(super) async fn command(
    site: &Site,
    seat: &Arc<Seat>,
    (objects, mut parameters, conditions): (Objects, Parameters, Conditions),
    (headers, body): (&HeaderMap, HttpBody),
) -> Result<Response> {
    add_request_id(headers, &mut parameters)?;
    let is_on_partition = objects.pattern.is_empty();
    let replaces = parameters.get("op").is_some_and(|op| op == "put")
        && conditions.is_empty()
        && !parameters.keys().any(|name| name.starts_with("if_"));
    let (objects, hidden) = Box::pin(locate(site, objects, replaces)).await?;
    let mut command = request(site, objects.clone(), parameters).await?;
    let _waiting = match command.waiting_time() {
        Some(_) => Some(seat.occupy(Kind::Waits)?),
        None => seat.check_ordinary().map(|()| None)?,
    };
    command.body = receive(&site.memory.requests, headers, body).await?;
    if command.parameters.get("op").is_some_and(|op| op == "put") {
        let value = command.body.payload.get_or_insert_default();
        if let Ok(key) = objects.pattern.parse() {
            topics::check_put(&objects.captured, &key, value)?;
        }
    }
    let key = objects.pattern.parse::<ObjectKey>().ok().filter(|key| key.entry.is_none());
    let is_series = key.is_some_and(|key| objects.captured.retention(&key).is_some());
    let sample =
        write::send(&site.client, command, &conditions, is_series, current_tag(site, objects.clone()))
            .await?;
    if let Some(hidden) = hidden {
        Box::pin(site.client.delete(&objects.collection, &hidden, None, None)).await?;
    }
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

/// Returns the key to write, and the earlier key if that is to be deleted afterwards. Unless the write `replaces` the value,
/// it goes to the key that a read finds.
async fn locate(site: &Site, objects: Objects, replaces: bool) -> Result<(Objects, Option<ObjectKey>)> {
    let Some(earlier) = objects.of_earlier() else { return Ok((objects, None)) };
    Ok(if current_tag(site, earlier.clone()).await?.is_none() {
        (objects, None)
    } else if replaces || current_tag(site, objects.clone()).await?.is_some() {
        (objects.clone(), objects.earlier)
    } else {
        (earlier, None)
    })
}

/// Reads metadata, or the state of the cluster.
pub(super) async fn inquire(site: &Site, key: KeyExpr<'static>, parameters: Parameters) -> Result<Response> {
    let request = RawRequest { key, collection: None, parameters, body: Body::default(), changes: false };
    Ok(json_response(&site.client.send_raw(request).await?.payload.unwrap_or_default()))
}

pub(super) async fn administer(
    site: &Site,
    key: KeyExpr<'static>,
    parameters: Parameters,
    (headers, body): (&HeaderMap, HttpBody),
) -> Result<Response> {
    let body = receive(&site.memory.requests, headers, body).await?;
    let request = RawRequest { key, collection: None, parameters, body, changes: true };
    Ok(json_response(&site.client.send_raw(request).await?.payload.unwrap_or_default()))
}

/// Addresses a request for one object to its partition, whichever partition the path names.
async fn request(site: &Site, mut objects: Objects, parameters: Parameters) -> Result<RawRequest> {
    if !objects.pattern.is_empty() {
        let key: ObjectKey = objects.pattern.parse().map_err(Refusal::from)?;
        objects.partition = Some(site.client.partition(&objects.collection, &key.object).await?);
    } else {
        let partitions = site.client.meta(&objects.collection).await?.partitions;
        if objects.partition.is_some_and(|partition| partition.0 >= partitions) {
            return Err(former_partition(partitions).into());
        }
    }
    let (key, changes) = (objects.key(&site.client.options().keys)?, objects.plane == Plane::Command);
    Ok(RawRequest { key, collection: Some(objects.collection), parameters, body: Body::default(), changes })
}

/// Reads the version of a key, if it has a value.
async fn current_tag(site: &Site, objects: Objects) -> Result<Option<Tag>> {
    let without_value = Parameters::from([("keys".to_owned(), "1".to_owned())]);
    let read = request(site, Objects { plane: Plane::Data, ..objects }, without_value).await?;
    match site.client.send_raw(read).await {
        Err(error) if error.code() == Some(Code::NotFound) => Ok(None),
        found => Ok(Some(tag(&numbers(&found?)?))),
    }
}

fn numbers(sample: &Sample) -> Result<Attachment> {
    let numbers = sample.attachment.as_ref().and_then(Attachment::decode);
    numbers.ok_or_else(|| HttpError::new(Code::Internal, "the reply has no valid attachment"))
}

fn incarnation(numbers: &Attachment) -> String {
    format!("{:032x}", u128::from_be_bytes(numbers.incarnation))
}

fn tag(numbers: &Attachment) -> Tag {
    Tag { revision: numbers.revision, incarnation: Some(u128::from_be_bytes(numbers.incarnation)) }
}

fn describe(numbers: &Attachment) -> HeaderMap {
    let fields = [
        ("odgm-revision", numbers.revision),
        ("odgm-created-revision", numbers.created_revision),
        ("odgm-version", numbers.version),
        ("odgm-expires-unix-ms", numbers.expires_unix_ms),
        ("odgm-ttl-ms", numbers.expires_unix_ms.saturating_sub(unix_ms(TokioRuntime::wall_clock()))),
    ];
    let known = fields.into_iter().filter(|(_, number)| *number != 0);
    let mut headers: HeaderMap =
        known.map(|(name, number)| (HeaderName::from_static(name), number.into())).collect();
    headers.extend(HeaderValue::try_from(tag(numbers).to_string()).map(|tag| (header::ETAG, tag)));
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
