//! A lock is not granted to a request while a caller that was queued before it was sent still has its place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odgm_checker::history::text_of;
use odgm_shard_protocol::object::Value;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::clock_faults::Allowance;
use crate::facts::{Facts, Seen, Spot};
use crate::world;

#[derive(Debug, Default)]
pub(super) struct FirstCome {
    /// When each request id was first sent.
    requested: BTreeMap<String, Duration>,
    /// The places by request id.
    places: BTreeMap<String, Place>,
    /// The request ids that were granted or have given up.
    left: BTreeSet<String>,
    /// When changes were last found missing. They may have granted any request that was sent before.
    gap: Duration,
}

/// A time in which a caller certainly had a place, unless it has left.
#[derive(Debug)]
struct Place {
    lock: String,
    group: u64,
    since: Duration,
    /// When the request that promised `until` was sent.
    sent: Duration,
    until: Duration,
}

impl Place {
    fn allowance(&self, facts: &Facts) -> Allowance {
        facts.clocks.allowance(self.group, self.sent, world::now())
    }

    fn is_kept(&self, facts: &Facts) -> bool {
        world::now() + self.allowance(facts).early < self.until
    }
}

impl Invariant for FirstCome {
    fn name(&self) -> &'static str {
        "first come, first served"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Locks"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        match seen {
            Seen::LockRequested { ticket } => drop(self.requested.insert(ticket.clone(), world::now())),
            Seen::LockGivenUp { ticket } => self.leave(ticket),
            Seen::LockQueued { lock, ticket, sent, until }
                if *sent >= self.gap && !self.left.contains(ticket) =>
            {
                let kept = self.places.get(ticket).filter(|place| place.is_kept(facts));
                let since = kept.map_or_else(world::now, |place| place.since);
                self.places.insert(
                    ticket.clone(),
                    Place { lock: lock.clone(), group: at.group, since, sent: *sent, until: *until },
                );
            }
            _ => {}
        }
        let (changes, follows_gap) = facts.new_changes(at, seen);
        if follows_gap {
            self.gap = world::now();
            self.places.clear();
        }
        for change in changes.iter().filter(|change| change.revision == change.created_revision) {
            let ChangeKind::Put(Value { attachment: Some(ticket), .. }) = &change.kind else { continue };
            let (lock, ticket) = (change.key.object.as_str(), text_of(ticket));
            self.leave(&ticket);
            let requested = self.requested.get(&ticket).copied().unwrap_or_default();
            for (waiter, place) in
                self.places.iter().filter(|(_, it)| it.lock == lock && world::now() < it.until)
            {
                let is_kept = place.is_kept(facts);
                facts.coverage.check_unless(!is_kept);
                if is_kept && place.since < requested {
                    return Err(format!(
                        "{ticket}, first sent at {requested:?}, overtook {waiter} at {place:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

impl FirstCome {
    fn leave(&mut self, ticket: &str) {
        self.places.remove(ticket);
        self.left.insert(ticket.to_owned());
    }
}
