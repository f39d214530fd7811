//! In true time, a lock lasts until its holder releases it, or for its time to live from when the last successful
//! request was sent. Two holders therefore never rely on it at once.

use std::collections::BTreeMap;

use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::coordination::{self, Held, Observation};
use crate::facts::{Facts, Seen, Spot};
use crate::history::nanos;
use crate::world;

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// By group and first revision: the latest time at which the lease of a deleted object may end.
    deleted: BTreeMap<(u64, u64), u64>,
}

impl Invariant for Leases {
    fn name(&self) -> &'static str {
        "leases"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Locks"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        for change in facts.new_changes(at, seen).0.iter().filter(|change| change.kind == ChangeKind::Delete)
        {
            let latest = facts.clocks.early_expiry().map_or(u64::MAX, |early| nanos(world::now() + early));
            self.deleted.insert((at.group, change.created_revision), latest);
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for (group, history) in &facts.observations {
            let mut leases = Vec::new();
            for observation in history {
                let Observation::Held(held) = observation else { continue };
                if let Some(latest) = self.deleted.get(&(*group, held.token)).filter(|end| held.until > **end)
                {
                    return Err(format!("{held:?} was deleted {} ns too early", held.until - latest));
                }
                // The clients' view also covers deletions that a replica did not report.
                let until =
                    facts.clocks.early_expiry().map_or(0, |early| held.until.saturating_sub(nanos(early)));
                leases.push(Observation::Held(Held { until, ..held.clone() }));
            }
            if let Some(overlap) = coordination::leases(&leases).into_iter().next() {
                return Err(overlap);
            }
        }
        Ok(())
    }
}
