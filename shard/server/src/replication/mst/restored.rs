//! The table of a replica whose data directory was restored from an earlier copy.
//!
//! It may hold keys that have since been deleted and whose tombstones the other replicas have removed, so it
//! does not take part in exchanges. Instead it hands over its entries like a replica that leaves the
//! placement, and is then deleted and repopulated.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::composite::is_damage;
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;

use super::exchange::Exchange;
use super::message::{self, Request, Response};
use super::router::{MstRouter, Route};
use super::table::MstTable;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::replication::Room;
use crate::runtime::Runtime;
use crate::{Error, Result};

/// Timeout for one batch of entries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How often each replica is asked for a promise while none replies. Those of an earlier version never do.
const RECALL_ROUNDS: usize = 5;
const RECALL_PAUSE: Duration = Duration::from_millis(200);
/// How long a copy waits for disk space, which flushes and merges may free, and how often it checks.
const SPACE_WAIT: Duration = Duration::from_secs(10);
const SPACE_POLL: Duration = Duration::from_millis(100);

/// The table of a replica that is not running.
#[derive(Debug)]
pub(crate) struct RestoredTable {
    group: GroupId,
    replica: ReplicaId,
    table: Arc<Mutex<MstTable>>,
}

impl RestoredTable {
    pub(crate) async fn open<R: Runtime>(
        data: Arc<dyn ApplicationDataStorage>,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<Self> {
        let table = R::blocking(move || MstTable::open(data, replica)).await?;
        Ok(RestoredTable { group, replica, table: Arc::new(Mutex::new(table)) })
    }

    /// Returns the logical clock at the time of the copy.
    pub(crate) fn clock(&self) -> u64 {
        self.table.lock().unpoisoned().clock()
    }

    /// Sends all entries that are not damaged to another replica; they are durable there when this returns.
    pub(crate) async fn hand_over<R: Runtime>(&self, router: &MstRouter, heir: ReplicaRecord) -> Result<()> {
        let route = Route { group: self.group, target: heir.replica, sender: self.replica };
        let (mut next, mut damaged) = (Some(Bytes::new()), 0_u64);
        while let Some(from) = next {
            let table = self.table.clone();
            let ((entries, rest), skipped) = R::blocking(move || {
                let mut skipped = 0;
                let mut skip = |error: Error| match error {
                    Error::Storage(cause) if is_damage(&cause) => {
                        skipped += 1;
                        Ok(())
                    }
                    error => Err(error),
                };
                message::inheritance(&table.lock().unpoisoned(), from, &mut skip)
                    .map(|batch| (batch, skipped))
            })
            .await?;
            damaged += skipped;
            let batch = message::encode(&Request::Inherit { entries });
            router.request(heir.node, route, &batch, REQUEST_TIMEOUT).await?;
            next = rest;
        }
        if damaged > 0 {
            tracing::error!(group = %self.group, keys = damaged, "damaged keys are lost unless another replica has them");
        }
        Ok(())
    }

    /// Advances the clock of a new table past what the discarded one has promised to the other replicas. If the wall
    /// clock is behind, they would otherwise ignore its writes.
    pub(crate) async fn recall_promises<R: Runtime>(
        &self,
        router: &MstRouter,
        others: &[ReplicaRecord],
    ) -> Result<()> {
        let mut promised = None;
        for (asked, other) in others.iter().cycle().take(others.len() * RECALL_ROUNDS).enumerate() {
            if asked >= others.len() {
                if promised.is_some() || planted(Bug::RecallOnce) {
                    break;
                }
                R::sleep(RECALL_PAUSE).await;
            }
            let route = Route { group: self.group, target: other.replica, sender: self.replica };
            let response =
                router.request(other.node, route, &message::encode(&Request::Recall), REQUEST_TIMEOUT).await;
            // A replica that is down, or of an earlier version, got about the same promise as the others.
            if let Ok(Response::Recalled(time)) = response.and_then(|bytes| message::decode(&bytes)) {
                promised = promised.max(Some(time));
            }
        }
        let table = self.table.clone();
        R::blocking(move || table.lock().unpoisoned().promise(promised.unwrap_or(0)).map(drop)).await
    }

    /// Fetches all entries from another replica into a table in memory.
    pub(crate) async fn copy_from<R: Runtime>(&self, router: &MstRouter, heir: ReplicaRecord) -> Result<()> {
        self.fetch::<R>(router, heir, &Room::default()).await.map(drop)
    }

    /// Fetches all entries from another replica, and fails before they use the space that the node reserves.
    pub(crate) async fn copy_to_disk<R: Runtime>(
        &self,
        router: &MstRouter,
        heir: ReplicaRecord,
    ) -> Result<()> {
        let room = router.room();
        if let Some(budget) = room.begin_copy(self.group, R::uptime()) {
            if self.fetch::<R>(router, heir, room).await? {
                return Ok(());
            }
            room.postpone_copy(self.group, budget, R::uptime());
        }
        Err(Error::Unavailable(
            "the disk has no space for a copy of another replica; enlarge it, or move `damaged/` out of the data directory".to_owned(),
        ))
    }

    /// Runs one exchange. Returns `false` if its entries do not fit.
    async fn fetch<R: Runtime>(&self, router: &MstRouter, heir: ReplicaRecord, room: &Room) -> Result<bool> {
        let route = Route { group: self.group, target: heir.replica, sender: self.replica };
        let (mut exchange, mut response) = (Exchange::new(heir.replica), None::<Bytes>);
        loop {
            let table = self.table.clone();
            let (stepped, request) = R::blocking(move || {
                let mut table = table.lock().unpoisoned();
                if let Some(response) = response {
                    if exchange.traffic().requests == 1 {
                        pass_floor(&mut table, &response)?;
                    }
                    exchange.answered(&mut table, &response, R::wall_clock())?;
                }
                exchange.next(&mut table, false, R::wall_clock()).map(|request| (exchange, request))
            })
            .await?;
            let Some(request) = request else {
                let table = self.table.clone();
                return R::blocking(move || {
                    table.lock().unpoisoned().assume_removed_up_to_floor().map(|()| true)
                })
                .await;
            };
            let received = router.request(heir.node, route, &request, REQUEST_TIMEOUT).await?;
            let deadline = R::uptime() + SPACE_WAIT;
            while !room.take(received.len() as u64) {
                if R::uptime() >= deadline {
                    return Ok(false);
                }
                R::sleep(SPACE_POLL).await;
            }
            (exchange, response) = (stepped, Some(received));
        }
    }
}

/// Advances the clock to the floor in the first response of an exchange. If no replica recalls the promises and the wall
/// clock is behind, a new tombstone would otherwise count as agreed, and never be sent.
fn pass_floor(table: &mut MstTable, response: &[u8]) -> Result<()> {
    if let Response::Same { retired, .. } | Response::Differs { retired, .. } = message::decode(response)?
        && table.clock() < retired
        && !planted(Bug::ForgetPromise)
        && !planted(Bug::RecallOnce)
    {
        table.promise(retired)?;
    }
    Ok(())
}
