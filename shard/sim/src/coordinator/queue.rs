//! The clients of a work queue. A worker waits, renews, returns and finishes, and sometimes stalls or vanishes.

use std::time::Duration;

use odgm_shard_protocol::protocol::Plane;
use odgm_shard_protocol::protocol::reply::{decode_claimed, decode_done};
use odgm_shard_server::state::CLAIM_ENTRY;
use openraft_rt::AsyncRuntime;

use super::{AUDIT_TIMEOUT, Coordinator, Reply, Request, millis, random_ttl};
use crate::coordination::Observation;
use crate::facts::Seen;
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
        let Reply::Done(sample) = self.claim(ttl, wait).await else { return };
        let Some(claimed) = decode_claimed(&sample) else { return };
        let (item, mut revision) = (claimed.object.as_str(), claimed.done.revision);
        let claim = format!("{item}/{CLAIM_ENTRY}");
        // A worker that stalls tries to finish an item that another has claimed since.
        SimulatedRuntime::sleep(if world::one_in(12) { ttl + millis(0, 500) } else { millis(0, 30) }).await;
        if world::one_in(4) {
            let renewal = format!("op=touch;ttl={}ms;if_revision={revision}", ttl.as_millis());
            if let Reply::Done(sample) = self.command(&claim, &renewal, None).await {
                revision = decode_done(&sample).map_or(revision, |done| done.revision);
            }
        }
        match world::below(10) {
            // The worker vanishes.
            0 => {}
            1 => drop(self.command(&claim, &format!("op=delete;if_revision={revision}"), None).await),
            _ => self.finish(item, revision).await,
        }
    }

    /// Finishes items until a request has waited in vain.
    pub(super) async fn drain(&mut self) {
        let deadline = world::now() + AUDIT_TIMEOUT;
        while world::now() < deadline {
            match self.claim(Duration::from_secs(3), LAST_WAIT).await {
                Reply::Done(sample) => {
                    let Some(claimed) = decode_claimed(&sample) else { continue };
                    self.finish(claimed.object.as_str(), claimed.done.revision).await;
                }
                Reply::Refused(_) => return self.see(Seen::Observed(Observation::Drained)),
                Reply::Unknown => {}
            }
        }
        self.see(Seen::Stuck { what: "the queue was not drained".to_owned() });
    }

    async fn claim(&mut self, ttl: Duration, wait: Duration) -> Reply {
        let rid = self.next_rid();
        let parameters = format!("op=claim;ttl={}ms;wait={}ms;rid={rid}", ttl.as_millis(), wait.as_millis());
        self.retry(&Request { plane: Plane::Command, key: None, parameters, payload: Some(rid), wait }).await
    }

    async fn finish(&mut self, item: &str, revision: u64) {
        let reply = self.command(item, &format!("op=delete;if_revision={revision}"), None).await;
        self.record(item, &reply, Observation::Finished);
    }
}
