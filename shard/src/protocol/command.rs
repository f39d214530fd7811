//! Parses commands, and plain puts and deletes. Unknown input is rejected.

use std::time::Duration;

use bytes::Bytes;

use super::keys::{CommandTarget, Keys, Plane, ShardAddress};
use super::limits::{check_encoding, within};
use super::parameters::{self, ParameterParser, millis};
use super::refusal::Refusal;
use super::txn;
use crate::object::{ObjectKey, Value};
use crate::state::{Command, Condition, Operation};

/// Maximum length of a request id.
pub const MAX_RID_BYTES: usize = 64;

/// An acknowledged command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandRequest {
    /// The target, which also determines the key of the reply.
    pub target: CommandTarget,
    /// The command to execute.
    pub command: Command,
    /// `timeout`.
    pub timeout: Option<Duration>,
}

/// The parts of a request other than its key and parameters.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Body {
    /// The payload.
    pub payload: Option<Bytes>,
    /// The payload's encoding; empty if none was given.
    pub encoding: String,
    /// The attachment.
    pub attachment: Option<Bytes>,
}

/// Parses an acknowledged command. Returns `None` if another partition replies; this shard must then not
/// reply.
///
/// # Errors
/// Returns a refusal that states what is invalid and what is allowed.
pub fn command(
    keys: &Keys,
    shard: &ShardAddress,
    value_limit: u64,
    key: &str,
    parameters: &str,
    body: Body,
) -> Result<Option<CommandRequest>, Refusal> {
    let Some(target) = keys.command_target(Plane::Command, key, shard)? else { return Ok(None) };
    let mut parser = ParameterParser::new(parameters)?;
    let op = parser.text("op").ok_or_else(|| {
        Refusal::parameter("op is missing, expected one of put, delete, increment, touch, txn")
    })?;
    let rid = parser.parsed("rid", "1 to 64 bytes", |rid| {
        (1..=MAX_RID_BYTES).contains(&rid.len()).then(|| Bytes::copy_from_slice(rid.as_bytes()))
    })?;
    let timeout = parser.timeout()?;
    let operation = match (op.as_str(), &target) {
        ("put", CommandTarget::Key(key)) => put(parser, key.clone(), body, value_limit)?,
        ("delete", CommandTarget::Key(key)) => {
            let if_revision = parser.number("if_revision")?;
            parser.finish("op=delete")?;
            no_payload("delete", &body)?;
            Operation::Delete { key: key.clone(), if_revision }
        }
        ("increment", CommandTarget::Key(key)) => {
            let allowed = "an integer from -9223372036854775808 to 9223372036854775807";
            let by = parser.parsed("by", allowed, |by| by.parse().ok())?.unwrap_or(1);
            parser.finish("op=increment")?;
            no_payload("increment", &body)?;
            Operation::Increment { key: key.clone(), by }
        }
        ("touch", CommandTarget::Key(key)) => {
            let allowed = format!("none, or {}", parameters::DURATION);
            let ttl = |text: &str| match text {
                "none" => Some(None),
                text => parameters::duration(text).map(|ttl| Some(millis(ttl))),
            };
            let ttl = parser.parsed("ttl", &allowed, ttl)?;
            parser.finish("op=touch")?;
            no_payload("touch", &body)?;
            let missing = || Refusal::parameter(format!("ttl is missing, expected {allowed}"));
            Operation::Touch { key: key.clone(), ttl_ms: ttl.ok_or_else(missing)? }
        }
        ("txn", CommandTarget::Partition) => {
            parser.finish("op=txn")?;
            txn::parse(body.payload.as_deref().unwrap_or_default(), shard, value_limit)?
        }
        ("txn", CommandTarget::Key(_)) => {
            return Err(Refusal::key("a transaction must be sent to @cmd/{collection}/{partition}"));
        }
        ("put" | "delete" | "increment" | "touch", CommandTarget::Partition) => {
            return Err(Refusal::key(format!(
                "op={op} needs an object: @cmd/{{collection}}/{{partition}}/{{object}}"
            )));
        }
        _ => {
            let given = parameters::shown(&op);
            let message =
                format!("invalid parameter op={given}, expected one of put, delete, increment, touch, txn");
            return Err(Refusal::parameter(message));
        }
    };
    Ok(Some(CommandRequest { target, command: Command { rid, operation }, timeout }))
}

fn put(
    mut parser: ParameterParser,
    key: ObjectKey,
    body: Body,
    value_limit: u64,
) -> Result<Operation, Refusal> {
    let ttl = parser.duration("ttl")?;
    let revision = parser.number("if_revision")?;
    let absent = parser.flag("if_absent")?;
    let present = parser.flag("if_present")?;
    parser.finish("op=put")?;
    let condition = match (revision, absent, present) {
        (None, false, false) => Condition::None,
        (Some(revision), false, false) => Condition::Revision(revision),
        (None, true, false) => Condition::Absent,
        (None, false, true) => Condition::Present,
        _ => return Err(Refusal::parameter("if_revision, if_absent and if_present are mutually exclusive")),
    };
    let value = value(body, value_limit)?;
    Ok(Operation::Put { key, value, ttl_ms: ttl.map(millis), condition })
}

/// Parses a plain put (with a payload) or delete (without one). Returns `None` if another partition handles
/// it.
///
/// # Errors
/// Returns the reason why the write is dropped.
pub fn plain(
    keys: &Keys,
    shard: &ShardAddress,
    value_limit: u64,
    key: &str,
    body: Body,
) -> Result<Option<Command>, Refusal> {
    let key = match keys.command_target(Plane::Data, key, shard)? {
        Some(CommandTarget::Key(key)) => key,
        Some(CommandTarget::Partition) | None => return Ok(None),
    };
    let operation = if body.payload.is_some() {
        Operation::Put { key, value: value(body, value_limit)?, ttl_ms: None, condition: Condition::None }
    } else {
        Operation::Delete { key, if_revision: None }
    };
    Ok(Some(Command { rid: None, operation }))
}

fn value(body: Body, limit: u64) -> Result<Value, Refusal> {
    let payload = body.payload.unwrap_or_default();
    within("the value", payload.len(), limit)?;
    within("the attachment", body.attachment.as_ref().map_or(0, Bytes::len), limit)?;
    check_encoding(&body.encoding)?;
    Ok(Value { payload, encoding: body.encoding, attachment: body.attachment })
}

fn no_payload(op: &str, body: &Body) -> Result<(), Refusal> {
    if body.payload.as_ref().is_some_and(|payload| !payload.is_empty()) {
        return Err(Refusal::parameter(format!("op={op} takes no payload")));
    }
    Ok(())
}
