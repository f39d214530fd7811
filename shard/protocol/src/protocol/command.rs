//! Parses commands, and plain puts and deletes. Unknown input is rejected.

use std::time::Duration;

use bytes::Bytes;

use super::keys::{CommandTarget, Keys, Plane, ShardAddress};
use super::limits::{check_encoding, within};
use super::parameters::{self, MAX_TIMEOUT, ParameterParser, hex_16, millis};
use super::refusal::Refusal;
use super::txn;
use crate::model::{
    ClaimToken, Command, Condition, Fence, LockRequest, Operation, Retries, Step, Takeover, patch,
};
use crate::object::{ObjectKey, Value};
use crate::text;

/// Maximum length of a request id.
pub const MAX_RID_BYTES: usize = 64;
/// Maximum size of the payload of a lock, a claim or a failure.
pub const MAX_HOLDER_BYTES: u64 = 4 << 10;
/// How long a lock request waits if it has neither `wait` nor `timeout`.
pub const LOCK_WAIT: Duration = Duration::from_secs(5);

const OPERATIONS: &str = "put, delete, increment, touch, merge, lock, txn, claim, peek, fail, batch";

/// An acknowledged command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandRequest {
    /// The target, which also determines the key of the reply.
    pub target: CommandTarget,
    /// The command to execute.
    pub command: Command,
    /// `timeout`.
    pub timeout: Option<Duration>,
    /// `wait`: how long a lock or claim waits. Zero for other commands.
    pub wait: Duration,
    /// `incarnation`: the required incarnation.
    pub incarnation: Option<[u8; 16]>,
    /// `restoring=1`: the command belongs to a restore.
    pub restoring: bool,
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
    // A peek changes nothing, so all partitions may answer it.
    let is_peek_at_all = key.ends_with("/*")
        && parameters.split(';').any(|pair| pair == "op=peek")
        && key == keys.all_partitions(Plane::Command, &shard.collection).as_str();
    let target = if is_peek_at_all {
        Some(CommandTarget::Partition)
    } else {
        keys.command_target(Plane::Command, key, shard)?
    };
    let Some(target) = target else { return Ok(None) };
    let mut parser = ParameterParser::new(parameters)?;
    let op = parser.text("op");
    let op = op.ok_or_else(|| Refusal::parameter(format!("op is missing, expected one of {OPERATIONS}")))?;
    let rid = parser.parsed("rid", "1 to 64 bytes", |rid| {
        (1..=MAX_RID_BYTES).contains(&rid.len()).then(|| Bytes::copy_from_slice(rid.as_bytes()))
    })?;
    let timeout = parser.timeout()?;
    let incarnation = parser.parsed("incarnation", "32 hex digits", hex_16)?;
    let (mut wait, mut restoring) = (Duration::ZERO, false);
    let operation = match (op.as_str(), &target) {
        ("put" | "delete" | "increment" | "touch" | "merge", CommandTarget::Key(key)) => {
            conditional(parser, &op, key.clone(), body, value_limit)?
        }
        ("lock", CommandTarget::Key(ObjectKey { object, entry: None })) => {
            wait = waiting_time(&mut parser, "wait")?.or(timeout).unwrap_or(LOCK_WAIT);
            let (Value { payload, encoding, .. }, ttl_ms) = holder(parser, &op, body, value_limit)?;
            let (object, ticket) = (object.clone(), rid.clone().unwrap_or_default());
            Operation::Lock(LockRequest { object, ticket, payload, encoding, ttl_ms, wait_ms: millis(wait) })
        }
        ("claim", CommandTarget::Partition) => {
            wait = waiting_time(&mut parser, "wait")?.unwrap_or_default();
            let max_attempts = parser.positive("max_attempts")?;
            let delay_ms =
                waiting_time(&mut parser, "retry_delay")?.map_or_else(|| Retries::default().delay_ms, millis);
            let (worker, ttl_ms) = holder(parser, &op, body, value_limit)?;
            let attachment = Retries { max_attempts, delay_ms }.attachment();
            Operation::Claim { worker: Value { attachment, ..worker }, ttl_ms }
        }
        ("peek", CommandTarget::Partition) => {
            wait = waiting_time(&mut parser, "wait")?.unwrap_or_default();
            parser.finish("op=peek")?;
            no_payload(&op, &body)?;
            Operation::Peek
        }
        ("fail", CommandTarget::Key(key)) => failure(parser, key.clone(), body)?,
        ("txn", CommandTarget::Partition) => {
            let (is_packed, payload) = (parser.flag("pack")?, body.payload.unwrap_or_default());
            restoring = parser.flag("restoring")?;
            if is_packed {
                packed(parser, || txn::parse_packed(&payload, shard, keys.partitioner(), value_limit))?
            } else {
                parser.finish("op=txn")?;
                txn::parse(&payload, shard, keys.partitioner(), value_limit)?
            }
        }
        ("lock", CommandTarget::Key(_)) => return Err(Refusal::key("a lock is an object, not an entry")),
        ("txn" | "claim" | "peek", CommandTarget::Key(_)) => {
            let what = if op == "txn" { "transaction" } else { op.as_str() };
            return Err(Refusal::key(format!("a {what} must be sent to @cmd/{{collection}}/{{partition}}")));
        }
        ("put" | "delete" | "increment" | "touch" | "merge" | "lock" | "fail", CommandTarget::Partition) => {
            return Err(Refusal::key(format!(
                "op={op} needs an object: @cmd/{{collection}}/{{partition}}/{{object}}"
            )));
        }
        _ => {
            let given = parameters::shown(&op);
            return Err(Refusal::unknown(format!(
                "invalid parameter op={given}, expected one of {OPERATIONS}"
            )));
        }
    };
    Ok(Some(CommandRequest {
        target,
        command: Command { rid, operation },
        timeout,
        wait,
        incarnation,
        restoring,
    }))
}

/// Parses a packed transaction.
fn packed(
    mut parser: ParameterParser,
    steps: impl FnOnce() -> Result<Vec<Step>, Refusal>,
) -> Result<Operation, Refusal> {
    if let Some(fence) = parser.parsed("fence", "two integers with a dot between them", Fence::parse)? {
        let takeover = parser.parsed("takeover", "keep or overwrite", Takeover::parse)?;
        parser.finish("op=txn with a fence")?;
        return Ok(Operation::Mirror { fence, takeover, steps: steps()? });
    }
    let is_load = parser.parsed("history", "none", |text| (text == "none").then_some(()))?.is_some();
    parser.finish("op=txn")?;
    Ok(match steps()? {
        steps if is_load => Operation::Load(steps),
        then => Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() },
    })
}

/// Parses a command that changes one key.
fn conditional(
    mut parser: ParameterParser,
    op: &str,
    key: ObjectKey,
    body: Body,
    value_limit: u64,
) -> Result<Operation, Refusal> {
    let condition = condition(&mut parser, op)?;
    let of = format!("op={op}");
    let step = match op {
        "put" | "merge" => {
            let ttl_ms = parser.duration("ttl")?.map(millis);
            parser.finish(&of)?;
            if op == "put" {
                Step::Put { key, value: value(body, value_limit)?, ttl_ms }
            } else {
                Step::Merge { key, patch: patch(body, value_limit)?, ttl_ms, max_bytes: value_limit }
            }
        }
        "increment" => {
            let allowed = "an integer from -9223372036854775808 to 9223372036854775807";
            let by = parser.parsed("by", allowed, |by| by.parse().ok())?.unwrap_or(1);
            parser.finish(&of)?;
            no_payload(op, &body)?;
            Step::Increment { key, by }
        }
        "touch" => {
            let allowed = format!("none, or {}", parameters::DURATION);
            let ttl = parser.parsed("ttl", &allowed, parameters::ttl_or_none)?;
            parser.finish(&of)?;
            no_payload(op, &body)?;
            let missing = || Refusal::parameter(format!("ttl is missing, expected {allowed}"));
            Step::Touch { key, ttl_ms: ttl.ok_or_else(missing)? }
        }
        _ => {
            parser.finish(&of)?;
            no_payload(op, &body)?;
            Step::Delete { key }
        }
    };
    Ok(Operation::conditional(step, condition))
}

fn condition(parser: &mut ParameterParser, op: &str) -> Result<Condition, Refusal> {
    // These two can only succeed, or have an effect, if the key has a value.
    let may_create = !matches!(op, "delete" | "touch");
    let given = [
        parser.number("if_revision")?.map(Condition::Revision),
        claim(parser)?.map(Condition::Revision),
        parser.number("if_created")?.map(Condition::Created),
        (may_create && parser.flag("if_absent")?).then_some(Condition::Absent),
        parser.flag("if_present")?.then_some(Condition::Present),
    ];
    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (condition, None) => Ok(condition.unwrap_or_default()),
        _ => Err(Refusal::parameter(
            "if_claim, if_revision, if_created, if_absent and if_present are mutually exclusive",
        )),
    }
}

fn claim(parser: &mut ParameterParser) -> Result<Option<u64>, Refusal> {
    Ok(parser.number("if_claim")?.map(|token| ClaimToken(token).encode()))
}

fn failure(mut parser: ParameterParser, key: ObjectKey, body: Body) -> Result<Operation, Refusal> {
    if key.entry.is_some() {
        return Err(Refusal::key("op=fail needs the claimed object, not an entry"));
    }
    let revision = match claim(&mut parser)? {
        None => parser.number("if_revision")?,
        claim => claim,
    };
    parser.finish("op=fail")?;
    no_attachment("fail", &body)?;
    let revision = revision.ok_or_else(|| {
        Refusal::parameter("if_revision is missing, expected the revision of the claim, or if_claim")
    })?;
    let reason = body.payload.unwrap_or_default();
    within("the reason", reason.len(), MAX_HOLDER_BYTES)?;
    Ok(Operation::Fail { key, revision, reason: String::from_utf8_lossy(&reason).into_owned() })
}

fn patch(body: Body, limit: u64) -> Result<Bytes, Refusal> {
    no_attachment("merge", &body)?;
    let payload = body.payload.unwrap_or_default();
    within("the patch", payload.len(), limit)?;
    let text = text::decode(&payload).map_err(|error| Refusal::parameter(format!("the patch {error}")))?;
    let patch = patch::check(text.as_bytes()).map_err(Refusal::parameter)?;
    Ok(Bytes::copy_from_slice(patch.get().as_bytes()))
}

fn waiting_time(parser: &mut ParameterParser, name: &'static str) -> Result<Option<Duration>, Refusal> {
    parser.parsed(name, "0, or a duration up to 1h such as 500ms, 10s", |text| match text {
        "0" | "0ms" | "0s" => Some(Duration::ZERO),
        text => parameters::duration(text).filter(|wait| *wait <= MAX_TIMEOUT),
    })
}

/// Parses the value and the time to live of a lock or claim.
fn holder(
    mut parser: ParameterParser,
    op: &str,
    body: Body,
    value_limit: u64,
) -> Result<(Value, u64), Refusal> {
    let ttl = parser.duration("ttl")?;
    parser.finish(&format!("op={op}"))?;
    let missing = || Refusal::parameter(format!("ttl is missing, expected {}", parameters::DURATION));
    no_attachment(op, &body)?;
    Ok((value(body, value_limit.min(MAX_HOLDER_BYTES))?, millis(ttl.ok_or_else(missing)?)))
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

fn no_attachment(op: &str, body: &Body) -> Result<(), Refusal> {
    if body.attachment.as_ref().is_some_and(|attachment| !attachment.is_empty()) {
        return Err(Refusal::parameter(format!("op={op} takes no attachment")));
    }
    Ok(())
}
