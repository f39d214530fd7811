//! In the partition's order, a lock is deleted before it passes to another request, and no request is granted
//! twice. Of own values, only locks have attachments in the simulation.

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, Value};
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct OneHolder {
    /// The request id of each lock's holder.
    holders: BTreeMap<ObjectId, Bytes>,
    /// The token of each request id.
    tokens: BTreeMap<Bytes, u64>,
}

impl Invariant for OneHolder {
    fn name(&self) -> &'static str {
        "one holder"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Locks and work queues"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let (changes, follows_gap) = facts.new_changes(at, seen);
        if follows_gap {
            self.holders.clear();
        }
        for change in changes.iter().filter(|change| change.key.entry.is_none()) {
            let (lock, token) = (&change.key.object, change.created_revision);
            let ChangeKind::Put(Value { attachment: Some(ticket), .. }) = &change.kind else {
                self.holders.remove(lock);
                continue;
            };
            facts.coverage.check();
            if let Some(holder) =
                self.holders.insert(lock.clone(), ticket.clone()).filter(|old| old != ticket)
            {
                return Err(format!(
                    "revision {} gives {lock} to {ticket:?}, but {holder:?} holds it",
                    change.revision
                ));
            }
            if let Some(first) = self.tokens.insert(ticket.clone(), token).filter(|first| *first != token) {
                return Err(format!(
                    "{ticket:?} was granted {lock} with token {first}, and again with {token}"
                ));
            }
        }
        Ok(())
    }
}
