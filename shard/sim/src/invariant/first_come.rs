//! A lock is not granted to a request while a caller that was queued before it was sent still has its place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odgm_shard_protocol::object::Value;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};
use crate::history::text_of;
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
    since: Duration,
    until: Duration,
}

impl Place {
    fn is_kept(&self, facts: &Facts) -> bool {
        facts.clocks.early_loss_of_place().is_some_and(|early| world::now() + early < self.until)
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
                self.places.insert(ticket.clone(), Place { lock: lock.clone(), since, until: *until });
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
            let is_ahead =
                |place: &Place| place.lock == lock && place.since < requested && place.is_kept(facts);
            if let Some((waiter, place)) = self.places.iter().find(|(_, place)| is_ahead(place)) {
                return Err(format!("{ticket}, first sent at {requested:?}, overtook {waiter} at {place:?}"));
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
