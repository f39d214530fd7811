//! One attempt of a sync: creates what is missing, takes the lock, and decides whether the stored state applies.

use futures_util::future::LocalBoxFuture;
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::pair::{Link, Pair};
use super::record::Record;
use super::rounds::Rounds;
use super::side::{Rules, SyncDirection};
use super::state::{self, State};
use super::stored_status;
use super::tenure::Tenure;
use crate::creation::{create, description_of, exists, for_records};
use crate::driver::{Driver, release};
use crate::end::End;
use crate::fleet::{Reporter, report_obstacle};
use crate::problem::{At, Problem, Retry, Side};
use crate::subset::Subset;

/// A sync, with what all its attempts share.
#[derive(Debug)]
pub struct Job<'a> {
    subset: Subset,
    rules: Rules,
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
        rules: Rules,
        driver: &'a Driver,
        site: Option<String>,
    ) -> Self {
        driver.status.count_conflicts(0);
        Job { subset: Subset::new(collection, objects), rules, driver, link: Link::default(), site }
    }

    /// Does the work that needs no site, also between attempts. Never returns.
    pub async fn attend(&self, local: &GridClient) {
        let state = State::new(local, &self.subset);
        tokio::join!(
            self.link.shortened.watch(&state),
            self.driver.attend((local, Side::Local), &self.subset)
        );
    }

    /// Tells the local nodes that the sync has ended.
    pub async fn leave(&self, local: &GridClient) {
        self.driver.stop.cancel();
        self.driver.become_passive(local, &self.subset).await;
    }

    /// Syncs until the driver is stopped, a problem occurs or, with `once`, both sides have caught up.
    // Without the box, each crate that awaits the future would compile it.
    #[inline(never)]
    pub fn attempt(
        &'a self,
        local: &'a GridClient,
        site: &'a GridClient,
    ) -> LocalBoxFuture<'a, Result<(), Problem>> {
        Box::pin(async move {
            let site = &site.metered();
            let ended = Box::pin(self.lock_and_run(local, site)).await;
            if let Some(problem) = ended.as_ref().err().filter(|problem| problem.retry != Retry::NewAttempt) {
                let ends = [
                    (Side::Local, local, &self.subset.collection),
                    (Side::Site, site, &self.subset.collection),
                ];
                report_obstacle(ends, &self.subset, self.direction(), self.driver, problem).await;
            }
            ended
        })
    }

    async fn lock_and_run(&self, local: &GridClient, site: &GridClient) -> Result<(), Problem> {
        // Repeating a request that is only slow would add to the queue of the link.
        let timeout = self.link.deferred.borrow().timeout(site.options().deadline);
        let site = &site.with_timeouts(timeout, timeout);
        let (clusters, records) = ([(local, Side::Local), (site, Side::Site)], state::collection());
        let Driver { status, stop, .. } = self.driver;
        let mut state = State::new(local, &self.subset);
        let has_records = exists(clusters[0], &records).await?;
        let earlier = if has_records { state.read_record().await? } else { None };
        for [here, there] in [clusters, [clusters[1], clusters[0]]] {
            // A collection that is deleted later is not created again, because its owner may be about to do so.
            if earlier.is_none() && !exists(here, &self.subset.collection).await? {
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
        if earlier.is_some_and(|record| record.sides[1].awaits_promotion_of(&ends[1].identity)) {
            let message =
                format!("collection {} is a standby; the sync continues when it is promoted", ends[1].name);
            return Err(
                Side::Site.problem(if self.driver.once { Retry::Never } else { Retry::Always }, &message)
            );
        }
        if !has_records {
            create(clusters[0], &records, &for_records(), status).await?;
        }
        self.subset.check_overlap(clusters[0], &records, CollectionRole::Open).await?;
        state.is_upgraded = ends[0].is_upgraded();
        let mut lock = self.driver.become_active(local, &records, &self.subset).await?;
        let tenure = Tenure::default();
        let ended = tokio::select! {
            // After a pause of this process, nothing may be written before the lock is checked.
            biased;
            () = stop.cancelled() => Ok(()),
            lost = tenure.keep(&mut lock, &state, self.driver) => lost,
            ended = Box::pin(self.run(ends, &state, &tenure)) => ended,
        };
        self.driver.become_passive(local, &self.subset).await;
        if let Some(lock) = lock {
            release(lock).await;
        }
        ended
    }

    fn direction(&self) -> &'static str {
        match self.rules.direction {
            SyncDirection::Both => "",
            SyncDirection::Down => "down",
            SyncDirection::Up => "up",
        }
    }

    async fn find(&self, (client, side): (&GridClient, Side)) -> Result<End, Problem> {
        let mut end = End::find(side, client, &self.subset.collection, &self.subset).await?;
        end.terms = end.terms_as_target(false).await?;
        let message = match (end.identity.meta.replication.as_str(), &end.identity.origin) {
            ("raft", Some(_)) => return Ok(end),
            ("raft", None) => "a sync needs nodes of version 0.3 or later".to_owned(),
            (kind, _) => format!("a sync needs replication raft, but collection {} has {kind}", end.name),
        };
        Err(side.failed(ClientError::Refused(Refusal::new(Code::Unsupported, message))))
    }

    async fn run(&self, mut ends: [End; 2], state: &State, tenure: &Tenure) -> Result<(), Problem> {
        let status = &self.driver.status;
        let held = tenure.enter().await;
        let records = End::find(Side::Local, &state.client, &state::collection(), &self.subset).await?;
        let mut record = self.continued_record(&mut ends, &records, state).await?;
        // One direction has left some keys alone.
        if ![SyncDirection::Both, self.rules.direction]
            .contains(&std::mem::replace(&mut record.direction, self.rules.direction))
        {
            record.sides.iter_mut().for_each(|followed| followed.positions.clear());
        }
        record.origin.clone_from(&records.identity.origin);
        record.sides.iter_mut().zip(&ends).for_each(|(followed, end)| followed.update(&end.identity));
        state.update(|stored| *stored = record).await?;
        drop(held);
        if !status.has_started() && ends[0].is_empty().await? && ends[1].is_empty().await? {
            status.note(ends[0].explain_no_match().await);
        }
        let pair = Pair::new(ends, records, (state, tenure), &self.link, status);
        let rounds = Rounds::new(&pair, self.rules, self.driver);
        let run =
            Box::pin(async { if self.driver.once { rounds.once().await } else { rounds.follow().await } });
        let direction = self.direction();
        let run = Reporter { robot: &pair.ends[0], site: &pair.ends[1], direction, driver: self.driver }
            .during(run);
        match &self.site {
            Some(site) => stored_status::during(run, state, self.driver, site).await,
            None => run.await,
        }
    }

    /// Returns the stored record, with a rewind for each side that no longer has everything that it had.
    async fn continued_record(
        &self,
        ends: &mut [End; 2],
        records: &End,
        state: &State,
    ) -> Result<Record, Problem> {
        let Some(mut record) = state.read_record().await? else {
            state.reset().await?;
            return Ok(Record::default());
        };
        for (end, followed) in ends.iter_mut().zip(&mut record.sides) {
            end.identity.diverged =
                end.client.identity(&end.name, followed.lineage.as_deref()).await.at(end.side)?.diverged;
            // It may have changed during the wait for the lock.
            end.check_identity().await?;
            // Restored rows may be older than either side.
            if followed.is_continued_by(&end.identity) && record.origin == records.identity.origin {
                continue;
            }
            // A collection that is still being restored does not know its ancestors yet, and refuses this read.
            end.is_empty().await?;
            end.check_identity().await?;
            let message = format!(
                "the {} collection was replaced or has lost data; comparing all keys",
                end.side.name()
            );
            self.driver.status.note(message);
            self.driver.status.confirm_nothing();
            followed.rewind_to(&end.identity, state.keys().await?.1);
            record.written.clear();
        }
        Ok(record)
    }
}
