//! Recent replies to administrative requests, by request id. They are stored in their own record, which is
//! updated in the same transaction as the records that the request changes. A retried request therefore gets
//! the original reply on every node.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::records::{self, Revised};
use crate::state::Operation;

/// Maximum number of stored replies; the oldest are evicted first.
const MAX_ANSWERS: usize = 128;

/// The record of replies, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Answers {
    given: Vec<Answered>,
}

/// A request that was answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered {
    /// The request id.
    pub rid: String,
    /// The requested command. Two requests are the same if their commands are equal.
    pub command: String,
    /// The time of the reply, in Unix milliseconds.
    pub unix_ms: u64,
    /// The reply.
    pub answer: FirstAnswer,
}

/// A stored reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirstAnswer {
    /// The request succeeded with this result.
    Done(Value),
    /// The request was refused because of the state of the records.
    Refused {
        /// The error code on the wire.
        code: String,
        /// The error message.
        message: String,
    },
}

impl Answers {
    /// Returns the reply to a request id, if it was given within the last `window_ms`.
    pub fn first(&self, rid: &str, now_ms: u64, window_ms: u64) -> Option<&Answered> {
        let since = now_ms.saturating_sub(window_ms);
        self.given.iter().rev().find(|answered| answered.rid == rid && answered.unix_ms >= since)
    }
}

/// Extends a transaction so that it also appends a reply to those in `before` and drops replies older than
/// the window.
#[must_use]
pub fn remember(
    before: Option<&Revised<Answers>>,
    operation: Operation,
    answered: Answered,
    window_ms: u64,
) -> Operation {
    let Operation::Txn { mut checks, mut then, otherwise } = operation else { return operation };
    let since = answered.unix_ms.saturating_sub(window_ms);
    let mut given: Vec<Answered> = before.map(|answers| answers.record.given.clone()).unwrap_or_default();
    given.retain(|answered| answered.unix_ms >= since);
    given.push(answered);
    given.drain(..given.len().saturating_sub(MAX_ANSWERS));
    checks.push(records::unchanged(records::answers_key(), before.map(|Revised { revision, .. }| *revision)));
    then.push(records::put(records::answers_key(), &Answers { given }));
    Operation::Txn { checks, then, otherwise }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Step;

    fn answered(n: u64) -> Answered {
        let answer = FirstAnswer::Done(Value::from(n));
        Answered { rid: format!("r{n}"), command: "create".into(), unix_ms: n, answer }
    }

    fn after(before: Option<&Revised<Answers>>, n: u64, window_ms: u64) -> Revised<Answers> {
        let nothing = Operation::Txn { checks: vec![], then: vec![], otherwise: vec![] };
        let Operation::Txn { then, .. } = remember(before, nothing, answered(n), window_ms) else { panic!() };
        let [Step::Put { value, .. }] = then.as_slice() else { panic!("{then:?}") };
        Revised { revision: n, record: records::parse(&value.payload).unwrap() }
    }

    #[test]
    fn reply_is_found_within_the_window_and_forgotten_after_it() {
        let both = after(Some(&after(None, 100, 60)), 150, 60);
        let answers = &both.record;
        assert_eq!(answers.first("r100", 160, 60).unwrap().answer, FirstAnswer::Done(Value::from(100)));
        assert_eq!(answers.first("r100", 161, 60), None);
        assert_eq!(answers.first("r1", 150, 60), None);
        assert_eq!(after(Some(&both), 161, 60).record.given.len(), 2);
    }

    #[test]
    fn stored_replies_are_bounded() {
        let answers = (2..=200).fold(after(None, 1, 1000), |before, n| after(Some(&before), n, 1000)).record;
        assert_eq!((answers.given.len(), &answers.given[0]), (MAX_ANSWERS, &answered(73)));
    }
}
