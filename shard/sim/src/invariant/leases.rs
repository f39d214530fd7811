//! In true time, a lock lasts until its holder releases it, or for its time to live from when the last successful
//! request was sent. Two holders therefore never rely on it at once.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_checker::coordination::{self, Held, Observation};
use odgm_checker::history::nanos;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};
use crate::world;

#[derive(Debug, Default)]
pub(super) struct Leases {
    /// By group and first revision: when an object was deleted.
    deleted: BTreeMap<(u64, u64), u64>,
    /// By group and token: when the last successful request was sent.
    sent: BTreeMap<(u64, u64), Duration>,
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
            self.deleted.insert((at.group, change.created_revision), nanos(world::now()));
        }
        if let Seen::Leased { token, sent } = seen {
            self.sent.insert((at.group, *token), *sent);
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for (group, history) in &facts.observations {
            let mut leases = Vec::new();
            for observation in history {
                let Observation::Held(held) = observation else { continue };
                let lock = (*group, held.token);
                let deleted = self.deleted.get(&lock).map_or(held.until, |deleted| held.until.min(*deleted));
                let allowance =
                    facts.clocks.allowance(*group, self.sent[&lock], Duration::from_nanos(deleted));
                facts.coverage.check_unless(allowance.is_exception);
                let until = held.until.saturating_sub(nanos(allowance.early));
                if deleted < until {
                    return Err(format!("{held:?} was deleted at {deleted}, beyond {allowance:?}"));
                }
                // The clients' view also covers deletions that a replica did not report.
                leases.push(Observation::Held(Held { until, ..held.clone() }));
            }
            if let Some(overlap) = coordination::leases(&leases).into_iter().next() {
                return Err(overlap);
            }
        }
        Ok(())
    }
}
