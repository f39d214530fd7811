//! The steps of a [hand-over](super::handover) that a node performs on the leader and on its successor.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use odgm_transport::Session;
use openraft_rt::Instant as _;

use super::ObjectShard;
use super::intake::Intake;
use crate::replication::Role;
use crate::runtime::Runtime;

/// Timeout of each step that waits for this replica.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the declarations are polled.
const POLL: Duration = Duration::from_millis(2);

/// The leader's side of a hand-over. Dropping it before [`Departure::close`] cancels the hand-over.
#[derive(Debug)]
pub struct Departure<R: Runtime> {
    shard: Arc<ObjectShard<R>>,
    intake: Weak<Intake>,
    pub(crate) term: u64,
}

impl<R: Runtime> ObjectShard<R> {
    /// Begins to record the accepted requests, before a successor is asked to [stand by](ObjectShard::stand_by).
    /// Returns `None` if this replica is already handing over.
    pub fn depart(self: &Arc<Self>) -> Option<Departure<R>> {
        let begins = self.intake.upgrade()?.handover().record();
        begins.then(|| Departure {
            shard: self.clone(),
            intake: self.intake.clone(),
            term: self.handler.status.borrow().term,
        })
    }

    /// Declares the keys and holds the requests, in order to succeed the leader of `term`. Returns whether the keys
    /// are declared. If the replica does not serve within a few seconds, it drops the requests.
    pub async fn stand_by(&self, term: u64) -> bool {
        let follows = {
            let status = self.handler.status.borrow();
            status.role == Role::Following && status.term == term
        };
        let begins = follows
            && self.intake.upgrade().is_some_and(|intake| {
                let begins = intake.handover().stand_by(term, R::uptime());
                intake.handover_changed.notify_one();
                begins
            });
        begins && self.until(|| self.answers()).await
    }

    /// Passes the result of [`Departure::close`] to the successor. Returns `false` if it no longer stands by.
    pub fn succeed(&self, of_term: u64, fingerprints: &[u64]) -> bool {
        self.intake
            .upgrade()
            .is_some_and(|intake| intake.handover().succeed(of_term, fingerprints, R::uptime()))
    }

    /// Refuses to succeed a leader from now on, because the node is stopping. Waits for the end of an accepted hand-over.
    pub async fn retire(&self) {
        self.intake.upgrade().inspect(|intake| intake.handover().retire());
        while self.intake.upgrade().is_some_and(|intake| intake.handover().stands_by()) {
            R::sleep(POLL).await;
        }
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.intake.upgrade().is_some_and(|intake| intake.handover().is_retired())
    }

    pub(crate) fn session(&self) -> Arc<dyn Session> {
        self.session.clone()
    }

    /// Warns of the plain puts that the replica has accepted beside another since the last call.
    pub(crate) fn warn_of_shared_puts(&self) {
        let puts = self.handler.shared_puts.swap(0, Ordering::Relaxed);
        if puts > 0 {
            tracing::warn!(
                shard = self.name(),
                puts,
                "two replicas accepted plain puts after a split or pause; those that reached both were applied twice"
            );
        }
    }

    /// Returns the collection and the partition, as in `users/0`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.encoder.shard().collection, self.encoder.shard().partition)
    }

    async fn until(&self, holds: impl Fn() -> bool) -> bool {
        let began = R::Instant::now();
        while !holds() && began.elapsed() < STEP_TIMEOUT {
            R::sleep(POLL).await;
        }
        holds()
    }
}

impl<R: Runtime> Departure<R> {
    /// Stops accepting requests for the rest of the term, which the caller must end, and waits for the accepted
    /// commands. Returns the fingerprints for [`ObjectShard::succeed`].
    pub async fn close(&self) -> Vec<u64> {
        self.try_close().await.unwrap_or_default()
    }

    /// Like [`Departure::close`], but returns `None` if the shard has stopped and its list is lost. With an empty list,
    /// the successor would run the served requests again.
    pub async fn try_close(&self) -> Option<Vec<u64>> {
        let intake = self.intake.upgrade()?;
        let recorded = intake.handover().close(self.term);
        intake.handover_changed.notify_one();
        self.flush().await;
        Some(recorded)
    }

    /// Waits for the accepted commands. After a timeout, they fail or succeed as in any other change of leader.
    pub(crate) async fn flush(&self) {
        if let Some(intake) = self.intake.upgrade() {
            let _ = R::timeout(STEP_TIMEOUT, intake.flush()).await;
        }
    }

    /// Ends the hand-over of a replica without terms, after it has resigned.
    pub(crate) fn end_term(self) {
        if let Some(intake) = self.intake.upgrade() {
            intake.observe(self.term + 1, false, R::uptime());
            intake.handover_changed.notify_one();
        }
    }

    /// Waits until the replica has withdrawn its keys, so that it does not refuse what its successor serves.
    pub async fn finish(self) {
        self.shard.until(|| !self.shard.answers()).await;
    }
}

impl<R: Runtime> Drop for Departure<R> {
    fn drop(&mut self) {
        if let Some(intake) = self.intake.upgrade() {
            intake.handover().cancel();
        }
    }
}
