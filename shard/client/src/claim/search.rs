//! Finds an object to claim among the partitions of a collection.
//!
//! A worker waits with a peek, which claims nothing, so one that leaves or dies while it waits takes no object with it.
//! It claims only where a peek has answered, so that an unavailable partition does not delay the others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard_protocol::model::Retries;
use odgm_shard_protocol::object::{ObjectId, Partition};
use odgm_shard_protocol::protocol::parameters::{duration_text, millis};
use odgm_shard_protocol::protocol::{Body, Code, Plane};
use odgm_transport::session::Call;
use odgm_transport::uptime;

use super::held::{Claim, Held};
use super::target::Queue;
use crate::attempt::Attempt;
use crate::failover::is_served;
use crate::lease::{Ending, closed, until_decided};
use crate::write::Request;
use crate::{ClientError, Result, wire};

/// Maximum time that one peek waits.
const WAIT: Duration = Duration::from_secs(5);
/// Interval at which partitions are polled during an outage, or if their nodes know no peek.
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone)]
pub(super) struct Wanted {
    pub(super) queue: Queue,
    pub(super) worker: Bytes,
    pub(super) wait: Duration,
    pub(super) retries: Retries,
    pub(super) renews: bool,
}

impl Wanted {
    pub(super) async fn search(self) -> Result<Option<Claim>> {
        let closing = self.queue.client.closing.clone();
        let _waiting = self.queue.client.cleanups.token();
        let mut search = Search {
            wanted: self,
            rid: wire::generated_rid(),
            unsettled: BTreeMap::new(),
            is_peeking: false,
        };
        closing.run_until_cancelled(Box::pin(search.run())).await.unwrap_or_else(|| Err(closed()))
    }

    async fn request(&self, partition: u32, rid: &str, sent: Duration) -> Result<Option<Held>> {
        let Queue { client, collection, ttl } = &self.queue;
        let parameters = [("op", "claim".to_owned()), ("ttl", duration_text(*ttl))]
            .into_iter()
            .chain(self.retries.parameters())
            .collect();
        let body = Body { payload: Some(self.worker.clone()), ..Body::default() };
        let key = client.options.keys.partition(Plane::Command, collection, Partition(partition));
        match client.send(collection, key, Request { parameters, body, wait: Duration::ZERO }, rid).await {
            Err(error) if error.code() == Some(Code::NotFound) || error.is_misdirected() => Ok(None),
            reply => Held::new(self.queue.clone(), reply?, sent).map(Some),
        }
    }

    /// Waits until a partition, or any, has work. Without a wait, ends the earlier peeks with this id there.
    async fn peek(&self, partition: Option<u32>, wait: Duration, rid: &str) -> Result<Attempt> {
        let Queue { client, collection, .. } = &self.queue;
        let key = match partition {
            Some(partition) => {
                client.options.keys.partition(Plane::Command, collection, Partition(partition))
            }
            None => client.options.keys.all_partitions(Plane::Command, collection),
        };
        let mut pending = client.pending(&key);
        let call =
            client.call(key, &[("op", "peek"), ("wait", &format!("{}ms", millis(wait))), ("rid", rid)]);
        let attempt =
            client.attempt_on(&client.session, Call { timeout: call.timeout + wait, ..call }).await?;
        if has_answered(&attempt) {
            pending.served();
        }
        Ok(attempt)
    }
}

fn has_answered(attempt: &Attempt) -> bool {
    match attempt {
        Attempt::Answered(_) => true,
        Attempt::Refused(refusal) => is_served(refusal.code),
        Attempt::Nothing => false,
    }
}

/// A call in progress. All its requests share an id, so a claim whose reply was lost is found again.
struct Search {
    wanted: Wanted,
    rid: String,
    /// The partitions in which an object may be claimed for this call, with the time of the first such request.
    unsettled: BTreeMap<u32, Duration>,
    is_peeking: bool,
}

/// The partitions to try next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Any,
    /// Any partition without a peek, to learn why none has answered.
    Blind,
    One(u32),
    All,
}

impl Search {
    async fn run(&mut self) -> Result<Option<Claim>> {
        let (started, wait, mut next) = (Instant::now(), self.wanted.wait, Next::Any);
        let left = || wait.saturating_sub(started.elapsed());
        loop {
            let is_last = left() < Duration::from_millis(1);
            next = match self.claim(if is_last { Next::All } else { next }, is_last).await {
                Ok(None) if !is_last => self.await_work(left().min(WAIT)).await?,
                Err(error) if error.is_temporary() && !is_last && !left().is_zero() => {
                    tracing::warn!(%error, "failed to claim; retrying");
                    if next == Next::All {
                        tokio::time::sleep(POLL.min(left())).await;
                    }
                    Next::All
                }
                outcome => return outcome,
            };
        }
    }

    async fn await_work(&mut self, wait: Duration) -> Result<Next> {
        self.is_peeking = true;
        let pause = tokio::time::sleep(POLL.min(wait));
        let next = match self.wanted.peek(None, wait, &self.rid).await? {
            Attempt::Answered(reply) => {
                let Queue { client, collection, .. } = &self.wanted.queue;
                self.is_peeking = client.known_partitions(collection) != Some(1);
                let partition = reply.key.rsplit('/').next().and_then(|partition| partition.parse().ok());
                return Ok(partition.map_or(Next::All, Next::One));
            }
            Attempt::Refused(refused) if refused.code == Code::InvalidKey => Next::All,
            Attempt::Refused(_) => Next::Any,
            Attempt::Nothing => Next::Blind,
        };
        self.is_peeking = false;
        pause.await;
        Ok(next)
    }

    /// The only partition is not asked, because waiting for it delays no other.
    async fn is_silent(&self, partition: u32, partitions: u32) -> Result<bool> {
        Ok(partitions > 1
            && !has_answered(&self.wanted.peek(Some(partition), Duration::ZERO, &self.rid).await?))
    }

    async fn claim(&mut self, next: Next, is_last: bool) -> Result<Option<Claim>> {
        let Queue { client, collection, .. } = self.wanted.queue.clone();
        loop {
            let partitions = client.recent_partitions(&collection, WAIT).await?;
            let first = rand::random_range(0..partitions);
            match next {
                Next::Any if self.is_silent(first, partitions).await? => return Ok(None),
                Next::Any | Next::Blind => return self.claim_in(first).await,
                Next::One(partition) => return self.claim_in(partition).await,
                Next::All => {}
            }
            let claim = self.claim_in_each(first, partitions, is_last).await?;
            // The collection may have been repartitioned.
            if claim.is_some() || client.meta(&collection).await?.partitions == partitions {
                return Ok(claim);
            }
        }
    }

    /// Only the last round waits for silent partitions, because it must not report them as empty.
    async fn claim_in_each(&mut self, first: u32, partitions: u32, is_last: bool) -> Result<Option<Claim>> {
        let mut silent = Vec::new();
        let mut failure = Ok(());
        for partition in (first..partitions).chain(0..first) {
            if self.is_silent(partition, partitions).await? {
                silent.extend(is_last.then_some(partition));
                continue;
            }
            match self.claim_in(partition).await {
                Ok(None) => {}
                Err(error) if error.is_temporary() => failure = Err(error),
                outcome => return outcome,
            }
        }
        failure?;
        for partition in silent {
            if let Some(claim) = self.claim_in(partition).await? {
                return Ok(Some(claim));
            }
        }
        Ok(None)
    }

    async fn claim_in(&mut self, partition: u32) -> Result<Option<Claim>> {
        loop {
            let is_repeat = self.unsettled.contains_key(&partition);
            let sent = *self.unsettled.entry(partition).or_insert_with(uptime::now);
            let held = self.wanted.request(partition, &self.rid, sent).await;
            match &held {
                // A temporary refusal says nothing about earlier requests.
                Err(error) if is_repeat && error.is_temporary() => {}
                Ok(None) | Err(ClientError::Refused(_)) => drop(self.unsettled.remove(&partition)),
                _ => {}
            }
            let Some(held) = held? else { return Ok(None) };
            let claim = held.read(self.wanted.renews).await?;
            self.unsettled.remove(&partition);
            self.settle(claim.as_ref().map(Claim::id));
            match claim {
                Some(mut claim) => {
                    // After an outage, the time of the grant is unknown.
                    if uptime::now().saturating_sub(sent) >= self.wanted.queue.ttl / 3 {
                        drop(claim.renew().await);
                    }
                    return Ok(Some(claim));
                }
                None => self.rid = wire::generated_rid(),
            }
        }
    }

    /// Releases in the background what else may have been claimed for this call.
    fn settle(&mut self, kept: Option<&ObjectId>) {
        for (partition, sent) in std::mem::take(&mut self.unsettled) {
            let (wanted, rid, kept) = (self.wanted.clone(), self.rid.clone(), kept.cloned());
            self.wanted.queue.client.in_background(async move {
                let release = || async {
                    match wanted.request(partition, &rid, sent).await? {
                        // After a repartition, a repeat in another partition can name the claim that is kept.
                        Some(held) if Some(held.id()) != kept.as_ref() => {
                            held.end(Ending::Release, &rid).await
                        }
                        _ => Ok(()),
                    }
                };
                drop(until_decided(wanted.queue.ttl, release).await);
            });
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.settle(None);
        if self.is_peeking {
            let (wanted, rid) = (self.wanted.clone(), std::mem::take(&mut self.rid));
            // After a failure, the peek ends by itself.
            let withdraw = async move { drop(wanted.peek(None, Duration::ZERO, &rid).await) };
            self.wanted.queue.client.in_background(withdraw);
        }
    }
}
