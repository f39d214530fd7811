//! Client-side encoding of commands: the inverse of [`command`](super::command).

use std::time::Duration;

use super::command::Body;
use super::refusal::JSON;
use super::{parameters, txn};
use crate::state::{Command, Condition, Operation};

/// A command as a client sends it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Encoded {
    /// The parameters.
    pub parameters: String,
    /// Payload, encoding and attachment.
    pub body: Body,
}

/// Encodes a command as parameters and body, to be sent to the key of its target.
pub fn encode_command(command: &Command, timeout: Option<Duration>) -> Encoded {
    let mut pairs: Vec<(&str, String)> = Vec::new();
    let mut body = Body::default();
    match &command.operation {
        Operation::Put { value, ttl_ms, condition, .. } => {
            pairs.push(("op", "put".to_owned()));
            pairs.extend(ttl_ms.map(|ttl| ("ttl", format!("{ttl}ms"))));
            match condition {
                Condition::None => {}
                Condition::Revision(revision) => pairs.push(("if_revision", revision.to_string())),
                Condition::Absent => pairs.push(("if_absent", "1".to_owned())),
                Condition::Present => pairs.push(("if_present", "1".to_owned())),
            }
            body = Body {
                payload: Some(value.payload.clone()),
                encoding: value.encoding.clone(),
                attachment: value.attachment.clone(),
            };
        }
        Operation::Delete { if_revision, .. } => {
            pairs.push(("op", "delete".to_owned()));
            pairs.extend(if_revision.map(|revision| ("if_revision", revision.to_string())));
        }
        Operation::Increment { by, .. } => {
            pairs.extend([("op", "increment".to_owned()), ("by", by.to_string())]);
        }
        Operation::Touch { ttl_ms, .. } => {
            let ttl = ttl_ms.map_or_else(|| "none".to_owned(), |ttl| format!("{ttl}ms"));
            pairs.extend([("op", "touch".to_owned()), ("ttl", ttl)]);
        }
        // Clients may not send upkeep commands: a node rejects this operation name.
        Operation::Upkeep(_) => pairs.push(("op", "upkeep".to_owned())),
        Operation::Txn { checks, then, otherwise } => {
            pairs.push(("op", "txn".to_owned()));
            body.payload = Some(txn::encode(checks, then, otherwise));
            body.encoding = JSON.to_owned();
        }
    }
    if let Some(rid) = command.rid.as_ref().and_then(|rid| std::str::from_utf8(rid).ok()) {
        pairs.push(("rid", rid.to_owned()));
    }
    pairs.extend(timeout.map(|timeout| ("timeout", parameters::duration_text(timeout))));
    Encoded { parameters: parameters::join(pairs), body }
}
