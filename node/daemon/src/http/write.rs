//! Commands with the conditions of their headers.

use axum::http::StatusCode;
use odgm_shard_client::{GridClient, RawRequest};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::session::Sample;
use uuid::Uuid;

use super::conditions::{Conditions, Tag, Tags, conflict, no_match};
use super::error::{HttpError, Result};
use super::headers::{add, invalid};

/// Sends a command if its conditions hold. `current` reads the version of the key, if it has a value.
pub(super) async fn send(
    client: &GridClient,
    mut request: RawRequest,
    conditions: &Conditions,
    is_series: bool,
    current: impl Future<Output = Result<Option<Tag>>>,
) -> Result<Sample> {
    let op = request.parameters.get("op").map_or("", String::as_str);
    let needs_value = matches!(op, "delete" | "touch");
    if !conditions.is_empty() && matches!(op, "lock" | "claim" | "peek" | "txn" | "batch") {
        return Err(invalid(&format!("op={op} takes neither If-Match nor If-None-Match")));
    }
    match &conditions.not_matching {
        None => {}
        Some(Tags::Any) if conditions.matching.is_none() && !needs_value => {
            add(&mut request.parameters, "if_absent", "1")?
        }
        // A read suffices for tags, because an object never returns to an earlier version.
        Some(tags) => match current.await? {
            Some(current) if conditions.is_excluded(current) => return Err(conflict(current)),
            // The command could only affect a value that was written since the read.
            None if *tags == Tags::Any && conditions.matching.is_some() => return Err(no_match()),
            None if *tags == Tags::Any => return Err(HttpError::new(Code::NotFound, "the key has no value")),
            _ => {}
        },
    }
    let sent = match &conditions.matching {
        None if is_series && is_copy(&request) => send_first_sample(client, request).await,
        Some(Tags::Listed(tags)) => send_at_any(client, request, tags).await,
        any => {
            any.iter().try_for_each(|_| add(&mut request.parameters, "if_present", "1"))?;
            client.send_raw(request).await.map_err(HttpError::from)
        }
    };
    let is_atomic = conditions.matching.is_some() || conditions.not_matching == Some(Tags::Any);
    sent.map_err(|error| match is_atomic && is_failed_condition(&error.refusal) {
        true => error.with_status(StatusCode::PRECONDITION_FAILED),
        false => error,
    })
}

/// Returns whether a shard would take a put for a sync's copy of a stored key, which adds no sample to a series.
fn is_copy(RawRequest { parameters, .. }: &RawRequest) -> bool {
    let is = |name: &str, wanted: &str| parameters.get(name).is_some_and(|given| given == wanted);
    let is_only_condition = parameters.keys().filter(|name| name.starts_with("if_")).count() == 1;
    is("op", "put") && is("if_absent", "1") && is_only_condition && parameters.contains_key("incarnation")
}

async fn send_first_sample(client: &GridClient, mut request: RawRequest) -> Result<Sample> {
    request.parameters.remove("if_absent");
    request.parameters.insert("if_revision".to_owned(), "0".to_owned());
    client.send_raw(request).await.map_err(|error| match error.code() {
        Some(Code::Conflict) => HttpError::new(Code::Exists, "the series has a sample"),
        _ => error.into(),
    })
}

/// Tries each version, the oldest first. Revisions only grow, so if all fail, there was a moment at which the object
/// had none of them.
async fn send_at_any(client: &GridClient, request: RawRequest, tags: &[Tag]) -> Result<Sample> {
    let mut refused = no_match();
    for tag in tags {
        let mut attempt = request.clone();
        add(&mut attempt.parameters, "if_revision", &tag.revision.to_string())?;
        if let Some(incarnation) = tag.incarnation {
            add(&mut attempt.parameters, "incarnation", &format!("{incarnation:032x}"))?;
        }
        // The attempts are different commands, and a retry of the request must find the outcome of each.
        let rid = (tags.len() > 1).then(|| request.parameters.get("rid").cloned()).flatten();
        if let Some(rid) = &rid {
            let own = Uuid::new_v5(&Uuid::NAMESPACE_OID, format!("{tag} {rid}").as_bytes());
            attempt.parameters.insert("rid".into(), own.simple().to_string());
        }
        refused = match client.send_raw(attempt).await {
            Ok(sample) => return Ok(sample),
            Err(error) => error.into(),
        };
        if let Some((shown, rid)) = refused.refusal.facts.get_mut("rid").zip(rid) {
            *shown = rid.into();
        }
        if !is_failed_condition(&refused.refusal) {
            break;
        }
    }
    Err(refused)
}

fn is_failed_condition(refusal: &Refusal) -> bool {
    matches!(refusal.code, Code::Conflict | Code::Exists | Code::NotFound | Code::Compacted)
}
