//! The clients of a work queue. A worker waits, renews, writes to its item, returns, fails and finishes, and sometimes
//! stalls or vanishes. Some name their token, and others the revision.

use std::collections::BTreeSet;
use std::time::Duration;

use odgm_checker::coordination::Observation;
use odgm_shard_protocol::protocol::Plane;
use odgm_shard_protocol::protocol::reply::{decode_claimed, decode_done};
use odgm_shard_server::state::{CLAIM_ENTRY, ClaimEntry};
use openraft_rt::AsyncRuntime;

use super::{AUDIT_TIMEOUT, Coordinator, Reply, Request, millis, random_ttl};
use crate::client::RETRY_TIMEOUT;
use crate::facts::Seen;
use crate::invariant::VANISHES;
use crate::runtime::SimulatedRuntime;
use crate::world;

/// A queue that offers nothing for this long has no claims left: it is longer than every time to live.
const LAST_WAIT: Duration = Duration::from_secs(6);

impl Coordinator {
    pub(super) async fn produce(&mut self) {
        let item = self.name(&format!("item{}-", self.number), self.count);
        let reply = self.command(&item, "op=put", Some("work".to_owned())).await;
        self.record(&item, &reply, Observation::Produced);
    }

    pub(super) async fn work(&mut self) {
        let (ttl, wait) = (random_ttl(), if world::one_in(3) { Duration::ZERO } else { millis(10, 500) });
        let vanishes = world::one_in(10);
        let Reply::Done(sample) = self.claim(ttl, wait, vanishes).await else { return };
        let Some(claimed) = decode_claimed(&sample) else { return };
        let (item, revision) = (claimed.object.as_str(), claimed.done.revision);
        let has_token = claimed.done.claim_token().is_some() && !world::one_in(3);
        let mut condition = format!("{}={revision}", if has_token { "if_claim" } else { "if_revision" });
        let claim = format!("{item}/{CLAIM_ENTRY}");
        // A worker that stalls tries to finish an item that another has claimed since.
        SimulatedRuntime::sleep(if world::one_in(12) { ttl + millis(0, 500) } else { millis(0, 30) }).await;
        if has_token {
            self.write_to(item, revision).await;
        }
        if world::one_in(4) {
            let renewal = format!("op=touch;ttl={}ms;{condition}", ttl.as_millis());
            if let Reply::Done(sample) = self.command(&claim, &renewal, None).await
                && let Some(done) = decode_done(&sample).filter(|_| !has_token)
            {
                condition = format!("if_revision={}", done.revision);
            }
        }
        // No worker can do some items, and each takes that for a clean stop.
        let is_impossible = claimed.done.created_revision.is_multiple_of(16);
        match if is_impossible { 1 } else { world::below(10) } {
            _ if vanishes => {}
            0 | 2 => drop(self.command(item, &format!("op=fail;{condition}"), None).await),
            1 => drop(self.command(&claim, &format!("op=delete;{condition}"), None).await),
            _ => self.finish(item, &condition).await,
        }
    }

    /// A write under a claim has the token as its value.
    async fn write_to(&mut self, item: &str, token: u64) {
        let (note, text) = (format!("op=put;if_claim={token}"), Some(token.to_string()));
        match world::below(8) {
            0 => self.command(item, "op=put;if_present=1", Some("other work".to_owned())).await,
            1 => self.command(item, "op=touch;ttl=none", None).await,
            2 => self.command(item, &note, text).await,
            _ => self.command(&format!("{item}/note"), &note, text).await,
        };
    }

    /// Finishes items until a request has waited in vain.
    pub(super) async fn drain(&mut self) {
        SimulatedRuntime::sleep(LAST_WAIT).await;
        self.put_back().await;
        let deadline = world::now() + AUDIT_TIMEOUT;
        while world::now() < deadline {
            match self.claim(Duration::from_secs(3), LAST_WAIT, false).await {
                Reply::Done(sample) => {
                    let Some(claimed) = decode_claimed(&sample) else { continue };
                    self.finish(claimed.object.as_str(), &format!("if_revision={}", claimed.done.revision))
                        .await;
                }
                Reply::Refused(_) => return self.see(Seen::Observed(Observation::Drained)),
                Reply::Unknown => {}
            }
        }
        self.see(Seen::Stuck { what: "the queue was not drained".to_owned() });
    }

    /// Returns the items that were set aside to the queue.
    async fn put_back(&mut self) {
        let mut open = BTreeSet::new();
        self.cluster.around.oracle.with_facts(|facts| {
            for observation in facts.observations.get(&self.group).into_iter().flatten() {
                match observation {
                    Observation::Produced(write) => open.insert(write.object.clone()),
                    Observation::Finished(write) => write.acknowledged && open.remove(&write.object),
                    _ => continue,
                };
            }
        });
        for item in open {
            self.command(&format!("{item}/{}", ClaimEntry::Failed.name()), "op=delete", None).await;
        }
    }

    /// Waits in the claim or, like the shipped clients, in a peek.
    async fn claim(&mut self, ttl: Duration, mut wait: Duration, vanishes: bool) -> Reply {
        let rid = self.next_rid();
        let request = |op: &str, payload, wait: Duration| Request {
            plane: Plane::Command,
            key: None,
            parameters: format!("{op};wait={}ms;rid={rid}", wait.as_millis()),
            payload,
            wait,
        };
        if wait < LAST_WAIT && world::one_in(2) {
            self.attempt(&request("op=peek", None, std::mem::take(&mut wait))).await;
        }
        let claim = format!("op=claim;ttl={}ms;retry_delay=100ms;max_attempts=4", ttl.as_millis());
        let worker = format!("{rid}{}", if vanishes { VANISHES } else { "" });
        let (request, deadline) = (request(&claim, Some(worker.clone()), wait), world::now() + RETRY_TIMEOUT);
        loop {
            let ledger_at_start = self.cluster.around.oracle.with_facts(|facts| {
                facts.ledger.get(&self.group).and_then(|ledger| ledger.keys().next_back().copied())
            });
            let reply = self.attempt(&request).await;
            let attempt = match &reply {
                Reply::Unknown if world::now() < deadline => {
                    SimulatedRuntime::sleep(millis(5, 150)).await;
                    continue;
                }
                Reply::Unknown => return reply,
                Reply::Done(sample) => decode_claimed(sample).map(|claimed| claimed.done.attempt()),
                Reply::Refused(_) => None,
            };
            self.see(Seen::ClaimAnswered { worker, attempt, after: ledger_at_start.unwrap_or(0) });
            return reply;
        }
    }

    async fn finish(&mut self, item: &str, condition: &str) {
        let reply = self.command(item, &format!("op=delete;{condition}"), None).await;
        self.record(item, &reply, Observation::Finished);
    }
}
