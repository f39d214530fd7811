//! Claims on nodes before cluster format 8, which give no token. Each request has the revision of the object as its
//! condition, and the client finds the cause of a conflict.

use std::sync::Mutex;

use odgm_shard_protocol::model::{ClaimEntry, claim_key};
use odgm_shard_protocol::protocol::Code;
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Sample;

use super::target::{Action, Target};
use crate::{ClientError, Found, GridClient, Result, wire};

/// How often an outdated entry `claim` is deleted in vain, while its object keeps changing, before it may expire.
const MAX_RACES: usize = 5;

/// The last known change of the entry `claim`.
#[derive(Debug)]
pub(super) struct ByRevision(Mutex<Stamp>);

impl ByRevision {
    pub(super) fn new(grant: &Found) -> Self {
        ByRevision(Mutex::new(Stamp::of(grant)))
    }

    /// Repeats a request whose revision was outdated by a renewal of this claim.
    pub(super) async fn send(
        &self,
        client: &GridClient,
        target: &Target,
        action: &Action,
        rid: &str,
    ) -> Result<Sample> {
        loop {
            let revision = self.known().revision;
            let refusal = match target
                .send(client, action, ("if_revision", revision), &format!("{rid}-{revision}"))
                .await
            {
                Err(ClientError::Refused(refusal)) if refusal.code == Code::Conflict => refusal,
                Ok(reply) if action.op == "touch" => {
                    self.learn(&Found::read(reply.clone())?);
                    return Ok(reply);
                }
                reply => return reply,
            };
            if self.reconcile(client, target).await? {
                return Err(ClientError::Refused(refusal.with("replaced", true)));
            } else if self.known().revision == revision {
                return Err(ClientError::Refused(refusal));
            }
        }
    }

    /// Learns of a renewal whose reply was lost. Returns whether it has offered a new value to the workers instead.
    async fn reconcile(&self, client: &GridClient, target: &Target) -> Result<bool> {
        let (claim, mut is_replaced) = (claim_key(&target.key.object), false);
        for _ in 0..MAX_RACES {
            let Some(entry) = target.find(client, &claim).await? else { break };
            let Some(value) = target.find(client, &target.key).await? else { break };
            match cause(self.known(), Stamp::of(&entry), Stamp::of(&value)) {
                Cause::Lost => break,
                Cause::Renewed => {
                    self.learn(&entry);
                    break;
                }
                Cause::Replaced => {}
            }
            let has_attempts = !std::mem::replace(&mut is_replaced, true) && target.attempt > 1;
            let key = if has_attempts { ClaimEntry::Attempts.key(&claim.object) } else { claim.clone() };
            let delete = Action { key, op: "delete", payload: None };
            match target.send(client, &delete, ("if_revision", entry.revision), &wire::generated_rid()).await
            {
                Ok(_) if !has_attempts => break,
                Err(error) if error.code() != Some(Code::Conflict) => return Err(error),
                _ => {}
            }
        }
        Ok(is_replaced)
    }

    fn known(&self) -> Stamp {
        *self.0.lock().unpoisoned()
    }

    fn learn(&self, entry: &Found) {
        let mut known = self.0.lock().unpoisoned();
        *known = Stamp::of(entry).max(*known);
    }
}

/// The state of an object, and the time at which one of its keys was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    revision: u64,
    created: u64,
    version: u64,
    time: u64,
}

impl Stamp {
    fn of(found: &Found) -> Self {
        let time = found.timestamp.map_or(0, |timestamp| timestamp.time);
        Stamp { revision: found.revision, created: found.created_revision, version: found.version, time }
    }
}

enum Cause {
    /// The reply to a renewal was lost.
    Renewed,
    /// The value was put again while the claim was held.
    Replaced,
    Lost,
}

/// `known` is from the last reply to the claim or a renewal, and `entry` from a read of the entry `claim`.
fn cause(known: Stamp, entry: Stamp, value: Stamp) -> Cause {
    let is_only_change =
        entry.created == known.created && entry.version.checked_sub(known.version) == Some(1);
    match entry.time == known.time {
        true if value.time > entry.time => Cause::Replaced,
        false if is_only_change && value.time < entry.time => Cause::Renewed,
        _ => Cause::Lost,
    }
}
