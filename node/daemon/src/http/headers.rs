//! Translates the headers of a request into parameters and the parts of a value. Conditions have their own file.

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::request::Body;

use super::error::{HttpError, Result};
use super::target::Parameters;

/// The writer's attachment, in base64.
pub(super) const ATTACHMENT: HeaderName = HeaderName::from_static("odgm-attachment");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Returns the encoding and the attachment of a body. Fails if the body is not the value as it stands (RFC 9110,
/// 14.5 and 15.5.16; RFC 9112, 6.1).
pub(super) fn describe_body(headers: &HeaderMap) -> Result<Body> {
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(invalid("Content-Range is not supported: send the whole value"));
    }
    let has_other_than = |name, plain: &str| {
        Ok::<_, HttpError>(list(headers, &name)?.any(|it| !it.eq_ignore_ascii_case(plain)))
    };
    if has_other_than(header::CONTENT_ENCODING, "identity")? {
        let error = HttpError::new(
            Code::Unsupported,
            "Content-Encoding is not supported: send the value uncompressed",
        );
        return Err(error
            .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
            .with_header(header::ACCEPT_ENCODING, "identity"));
    }
    if has_other_than(header::TRANSFER_ENCODING, "chunked")? {
        let error = HttpError::new(Code::Unsupported, "the only supported Transfer-Encoding is chunked");
        return Err(error.with_status(StatusCode::NOT_IMPLEMENTED));
    }
    let encoding = match single(headers, &header::CONTENT_TYPE)? {
        // curl sends this type unless it is given another.
        None | Some("application/x-www-form-urlencoded") => "",
        Some(media_type) => media_type,
    };
    let attachment = single(headers, &ATTACHMENT)?.map(|encoded| STANDARD.decode(encoded)).transpose();
    let attachment = attachment.map_err(|_| invalid("Odgm-Attachment must be base64"))?.map(Bytes::from);
    Ok(Body { payload: None, encoding: encoding.to_owned(), attachment })
}

pub(super) fn add_request_id(headers: &HeaderMap, parameters: &mut Parameters) -> Result<()> {
    single(headers, &IDEMPOTENCY_KEY)?.map_or(Ok(()), |rid| add(parameters, "rid", rid.trim_matches('"')))?;
    // The shard's refusal of an empty id could not be matched to its request.
    if parameters.get("rid").is_some_and(String::is_empty) {
        return Err(invalid("Idempotency-Key and rid must not be empty"));
    }
    Ok(())
}

pub(super) fn add(parameters: &mut Parameters, name: &str, value: &str) -> Result<()> {
    match parameters.insert(name.to_owned(), value.to_owned()) {
        None => Ok(()),
        Some(_) => Err(invalid(&format!("{name} is given both as a parameter and in a header"))),
    }
}

/// Returns whether `Accept` names event streams, with a weight above 0.
pub(super) fn accepts_events(headers: &HeaderMap) -> bool {
    let is_refusal =
        |weight: &str| weight.trim().strip_prefix("q=").is_some_and(|it| it.parse() == Ok(0.0_f32));
    list(headers, &header::ACCEPT).into_iter().flatten().any(|range| {
        let mut parts = range.split(';');
        parts.next().is_some_and(|name| name.trim().eq_ignore_ascii_case("text/event-stream"))
            && !parts.any(is_refusal)
    })
}

/// Returns all lines of a header.
pub(super) fn lines<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Vec<&'a str>> {
    let lines = headers.get_all(name).iter().map(|value| value.to_str());
    lines.collect::<Result<_, _>>().map_err(|_| invalid(&format!("the header {name} must be ASCII")))
}

/// Returns a header that has one value.
pub(super) fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>> {
    let lines = lines(headers, name)?;
    match lines.windows(2).all(|pair| pair[0] == pair[1]) {
        true => Ok(lines.first().copied()),
        false => Err(invalid(&format!("the header {name} is given twice"))),
    }
}

pub(super) fn list<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<impl Iterator<Item = &'a str> + use<'a>> {
    Ok(lines(headers, name)?
        .into_iter()
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|it| !it.is_empty()))
}

pub(super) fn invalid(message: &str) -> HttpError {
    HttpError::new(Code::InvalidParameter, message)
}
