//! One attempt of a sync: creates what is missing, takes the lock, and decides whether the stored state applies.

use futures_util::future::LocalBoxFuture;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::pair::Pair;
use super::rounds::{Link, Rounds};
use super::side::SyncSide;
use super::state::{self, Record, State};
use super::stored_status;
use crate::creation::{create, description_of, exists, for_records};
use crate::driver::{Driver, release};
use crate::end::End;
use crate::problem::{At, Problem, Retry, Side};
use crate::subset::Subset;

/// A sync, with what all its attempts share.
#[derive(Debug)]
pub struct Job<'a> {
    subset: Subset,
    prefer: SyncSide,
    driver: &'a Driver,
    link: Link,
    site: Option<String>,
}

impl<'a> Job<'a> {
    /// `objects` must have passed [`id_prefix`](crate::id_prefix). With the name of a `site`, the sync stores its
    /// status in the local cluster.
    pub fn new(
        collection: &CollectionName,
        objects: Option<&str>,
        prefer: SyncSide,
        driver: &'a Driver,
        site: Option<String>,
    ) -> Self {
        driver.status.count_conflicts(0);
        Job { subset: Subset::new(collection, objects), prefer, driver, link: Link::default(), site }
    }

    /// Syncs until the driver is stopped, a problem occurs or, with `once`, both sides have caught up.
    // Without the box, each crate that awaits the future would compile it.
    #[inline(never)]
    pub fn attempt(
        &'a self,
        local: &'a GridClient,
        site: &'a GridClient,
    ) -> LocalBoxFuture<'a, Result<(), Problem>> {
        Box::pin(self.lock_and_run(local, site))
    }

    async fn lock_and_run(&self, local: &GridClient, site: &GridClient) -> Result<(), Problem> {
        // Repeating a request that is only slow would add to the queue of the link.
        let timeout = self.link.deferred.borrow().timeout(site.options().deadline);
        let site = &site.with_timeouts(timeout, timeout);
        let (clusters, records) = ([(local, Side::Local), (site, Side::Site)], state::collection());
        let Driver { status, stop, .. } = self.driver;
        let state = State { client: local.clone(), subset: self.subset.clone() };
        let has_records = exists(clusters[0], &records).await?;
        let has_run = has_records && state.record().await?.is_some();
        for [here, there] in [clusters, [clusters[1], clusters[0]]] {
            // A collection that is deleted later is not created again, because its owner may be about to do so.
            if !has_run && !exists(here, &self.subset.collection).await? {
                create(
                    here,
                    &self.subset.collection,
                    &description_of(&self.find(there).await?).await?,
                    status,
                )
                .await?;
            }
        }
        let ends = [self.find(clusters[0]).await?, self.find(clusters[1]).await?];
        if ends[1].check_is_not(&ends[0]).is_err() {
            return Err(Side::Site.problem(Retry::Never, "it is the local cluster itself"));
        }
        if !has_records {
            create(clusters[0], &records, &for_records(), status).await?;
        }
        self.subset.check_overlap(clusters[0], &records).await?;
        let Some(lock) = self.driver.lock(clusters[0], &records, &self.subset.id()).await? else {
            return Ok(());
        };
        let ended = tokio::select! {
            // After a pause of this process, nothing may be written before the lock is checked.
            biased;
            () = lock.lost() => Err(Side::Local.problem(Retry::Always, "the lock was lost")),
            () = stop.cancelled() => Ok(()),
            ended = Box::pin(self.run(ends, state)) => ended,
        };
        release(lock).await;
        ended
    }

    async fn find(&self, (client, side): (&GridClient, Side)) -> Result<End, Problem> {
        let end = End::find(side, client, &self.subset.collection, &self.subset).await?;
        let message = match (end.identity.meta.replication.as_str(), &end.identity.origin) {
            ("raft", Some(_)) => return Ok(end),
            ("raft", None) => "a sync needs nodes of version 0.3 or later".to_owned(),
            (kind, _) => format!("a sync needs replication raft, but collection {} has {kind}", end.name),
        };
        Err(side.failed(ClientError::Refused(Refusal::new(Code::Unsupported, message))))
    }

    async fn run(&self, mut ends: [End; 2], state: State) -> Result<(), Problem> {
        let status = &self.driver.status;
        let records = End::find(Side::Local, &state.client, &state::collection(), &self.subset).await?;
        let earlier = state.record().await?.filter(|record| record.origin == records.identity.origin);
        let mut is_continued = earlier.is_some();
        for (end, followed) in ends.iter_mut().zip(earlier.iter().flat_map(|record| &record.sides)) {
            end.identity.diverged =
                end.client.identity(&end.name, followed.lineage.as_deref()).await.at(end.side)?.diverged;
            // It may have changed during the wait for the lock.
            end.check_identity().await?;
            if !followed.is_continued_by(&end.identity) {
                status.note(format!(
                    "the {} collection was replaced or has lost data; uniting both sides",
                    end.side.name()
                ));
                is_continued = false;
            }
        }
        if !is_continued {
            state.reset().await?;
        }
        let mut record = Record {
            origin: records.identity.origin.clone(),
            ..earlier.filter(|_| is_continued).unwrap_or_default()
        };
        record.sides.iter_mut().zip(&ends).for_each(|(followed, end)| followed.update(&end.identity));
        state.store(&record).await?;
        let pair = Pair::new(ends, records, state, status);
        let mut rounds = Rounds::new(&pair, self.prefer, self.driver, &self.link, record);
        let run =
            Box::pin(async { if self.driver.once { rounds.once().await } else { rounds.follow().await } });
        match &self.site {
            Some(site) => stored_status::during(run, &pair.state, status, site).await,
            None => run.await,
        }
    }
}
