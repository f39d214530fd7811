//! Client-side encoding of commands: the inverse of [`command`](super::command).

use std::time::Duration;

use bytes::Bytes;

use super::command::Body;
use super::refusal::JSON;
use super::{bulk, parameters, txn};
use crate::model::{ClaimToken, Command, Condition, LockRequest, Operation, Retries, Step};
use crate::object::Value;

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
    let (mut pairs, body) = match command.operation.clone() {
        Operation::Put { key, value, ttl_ms, condition } => {
            step(Step::Put { key, value, ttl_ms }, &condition)
        }
        Operation::Delete { key, if_revision } => {
            step(Step::Delete { key }, &if_revision.map_or(Condition::None, Condition::Revision))
        }
        Operation::Increment { key, by } => step(Step::Increment { key, by }, &Condition::None),
        Operation::Touch { key, ttl_ms } => step(Step::Touch { key, ttl_ms }, &Condition::None),
        Operation::Conditional { step: only, condition } => step(only, &condition),
        Operation::Lock(LockRequest { payload, encoding, ttl_ms, wait_ms, .. }) => {
            let pairs = vec![op("lock"), ttl(ttl_ms), ("wait", format!("{wait_ms}ms"))];
            (pairs, Body { payload: Some(payload), encoding, attachment: None })
        }
        Operation::Claim { worker, ttl_ms } => {
            let retries = Retries::of(worker.attachment.as_ref()).parameters();
            (
                [op("claim"), ttl(ttl_ms)].into_iter().chain(retries).collect(),
                Body { attachment: None, ..body(worker) },
            )
        }
        Operation::Fail { revision, reason, .. } => (
            vec![op("fail"), ("if_revision", revision.to_string())],
            Body { payload: Some(reason.into()), ..Body::default() },
        ),
        Operation::Peek => (vec![op("peek")], Body::default()),
        // Clients may not send upkeep commands: a node rejects this operation name.
        Operation::Upkeep(_) | Operation::Capture(_) | Operation::CaptureWildcard(_) => {
            (vec![op("upkeep")], Body::default())
        }
        Operation::Load(steps) => packed(steps, [("history", "none".to_owned())]),
        Operation::Mirror { fence, takeover, steps } => packed(steps, fence.parameters(takeover)),
        Operation::Txn { checks, then, otherwise } => {
            (vec![op("txn")], json(txn::encode(&checks, &then, &otherwise)))
        }
    };
    if let Some(rid) = command.rid.as_ref().and_then(|rid| std::str::from_utf8(rid).ok()) {
        pairs.push(("rid", rid.to_owned()));
    }
    pairs.extend(timeout.map(|timeout| ("timeout", parameters::duration_text(timeout))));
    Encoded { parameters: parameters::join(pairs), body }
}

/// Returns the parameter that expresses a condition.
pub fn condition_parameter(condition: &Condition) -> Option<Pair> {
    match condition {
        Condition::None => None,
        // No partition reaches the upper half of the tokens, so such a number remains a revision that never matches.
        Condition::Revision(revision) => Some(match ClaimToken::decode(*revision) {
            Some(ClaimToken(token)) if token < 1 << 62 => ("if_claim", token.to_string()),
            _ => ("if_revision", revision.to_string()),
        }),
        Condition::Created(revision) => Some(("if_created", revision.to_string())),
        Condition::Absent => Some(("if_absent", "1".to_owned())),
        Condition::Present => Some(("if_present", "1".to_owned())),
    }
}

type Pair = (&'static str, String);

fn step(step: Step, condition: &Condition) -> (Vec<Pair>, Body) {
    let (name, argument, body) = match step {
        Step::Put { value, ttl_ms, .. } => ("put", ttl_ms.map(ttl), body(value)),
        Step::Delete { .. } => ("delete", None, Body::default()),
        Step::Increment { by, .. } => ("increment", Some(("by", by.to_string())), Body::default()),
        Step::Touch { ttl_ms, .. } => {
            ("touch", Some(("ttl", parameters::ttl_or_none_text(ttl_ms))), Body::default())
        }
        Step::Merge { patch, ttl_ms, .. } => ("merge", ttl_ms.map(ttl), json(patch)),
    };
    ([Some(op(name)), argument, condition_parameter(condition)].into_iter().flatten().collect(), body)
}

fn packed(
    steps: Vec<Step>,
    parameters: impl IntoIterator<Item = (&'static str, String)>,
) -> (Vec<(&'static str, String)>, Body) {
    let write = |step| match step {
        Step::Put { key, value, ttl_ms } => {
            bulk::Write { key, value: Some(value), expiry_ms: ttl_ms.unwrap_or(0) }
        }
        step => bulk::Write { key: step.key().clone(), value: None, expiry_ms: 0 },
    };
    let payload = Some(bulk::encode(&Vec::from_iter(steps.into_iter().map(write))));
    (
        [op("txn"), ("pack", "1".to_owned())].into_iter().chain(parameters).collect(),
        Body { payload, ..Body::default() },
    )
}

fn op(name: &str) -> Pair {
    ("op", name.to_owned())
}

fn ttl(ms: u64) -> Pair {
    ("ttl", format!("{ms}ms"))
}

fn body(value: Value) -> Body {
    Body { payload: Some(value.payload), encoding: value.encoding, attachment: value.attachment }
}

fn json(payload: Bytes) -> Body {
    Body { payload: Some(payload), encoding: JSON.to_owned(), attachment: None }
}
