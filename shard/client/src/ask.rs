//! Retries a request until its outcome is known.

use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::refusal::{former_partition, repartitioning};
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Sample};
use odgm_transport::timer::BoxFuture;

use super::attempt::{Attempt, Target};
use super::permissions::Action;
use super::retry::Retry;
use super::{ClientError, GridClient, Result, wire};

/// Timeout for fetching the metadata between two attempts.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The effect of a retry after the nodes have forgotten the request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    /// The retry has no harmful effect.
    Harmless,
    /// The change runs again.
    Once,
}

/// A request and its retry policy.
#[derive(Debug, Clone)]
pub(super) struct Question {
    pub(super) call: Call,
    /// The collection whose `@meta` is queried if there is no reply.
    pub(super) collection: Option<CollectionName>,
    pub(super) rid: Option<String>,
    /// Whether the request may have changed something even if there is no reply.
    pub(super) changes: bool,
    pub(super) repeats: Repeats,
}

impl GridClient {
    /// Retries a request until its outcome is known, the deadline passes, or the nodes may have forgotten its
    /// id.
    pub(super) async fn ask(&self, question: &Question) -> Result<Sample> {
        self.ask_about(None, question).await
    }

    /// Like [`GridClient::ask`]. With a target, the first attempt may be batched and routed. Retries never are.
    ///
    /// Each request allocates and copies this future, so the paths that a batched one does not take are boxed.
    #[inline(never)]
    pub(super) fn ask_about<'a>(
        &'a self,
        mut target: Option<Target<'a>>,
        question: &'a Question,
    ) -> BoxFuture<'a, Result<Sample>> {
        Box::pin(async move {
            let mut key = question.call.key.clone();
            let mut pending = self.pending(&key);
            if let Some(forbidden) = self.permissions.refusal(Action::Query, &key).await {
                pending.served();
                return Err(ClientError::Refused(forbidden));
            }
            let (deadline, rid) = (self.options.deadline, question.rid.clone());
            let mut retry = match (question.changes, question.repeats) {
                (false, _) => Retry::read(deadline),
                (true, Repeats::Harmless) => Retry::change(deadline, rid),
                (true, Repeats::Once) => Retry::change(deadline.min(self.remembered()), rid),
            };
            loop {
                let timeout = retry.left().min(question.call.timeout);
                let call = Call { key: key.clone(), timeout, ..question.call.clone() };
                let call = if question.collection.is_some() { self.with_moment(call) } else { call };
                let mut refusal = match self.attempt(call, target.take()).await? {
                    Attempt::Answered(sample) => {
                        pending.served();
                        return Ok(*sample);
                    }
                    Attempt::Refused(refusal) => {
                        pending.refused(refusal.code);
                        Some(
                            Box::pin(self.name_older_node(
                                refusal,
                                question.collection.as_ref(),
                                key.as_str(),
                            ))
                            .await,
                        )
                    }
                    Attempt::Nothing => {
                        retry.unanswered();
                        Box::pin(self.permissions.current_refusal(Action::Query, &key, retry.left())).await
                    }
                };
                match (&question.collection, refusal.as_ref().map(|refusal| refusal.code)) {
                    (Some(collection), code @ (None | Some(Code::WrongPartition))) => {
                        // Requests often time out together, and the metadata of many partitions is large.
                        let (turn, mut gone) = (self.refreshing.try_lock(), None);
                        if turn.is_ok() || code.is_some() {
                            gone = Box::pin(self.refresh(collection, retry.left())).await.err();
                        }
                        refusal = self.relocate(collection, &mut key, refusal).or(gone);
                    }
                    (Some(collection), Some(Code::NoCollection)) => self.forget(collection),
                    _ => {}
                }
                retry.after(refusal).await?;
            }
        })
    }

    /// Rewords the refusal of a node that is too old for the request. Its own message names a parameter that the
    /// caller may never have seen.
    pub(super) async fn name_older_node(
        &self,
        refusal: Refusal,
        collection: Option<&CollectionName>,
        key: &str,
    ) -> Refusal {
        if !refusal.is_from_older_version() {
            return refusal;
        }
        let serving = async {
            let collection = collection?;
            let mut chunks = key.strip_prefix(self.options.keys.root())?.split('/');
            chunks.find(|chunk| *chunk == collection.as_str())?;
            let partition: usize = chunks.next()?.parse().ok()?;
            self.refresh(collection, REFRESH_TIMEOUT).await.ok()??;
            self.lock().get(collection)?.1.shards.get(partition)?.serving.clone()
        };
        // Boxed, so that this rare case does not enlarge the future of every request.
        let node = Box::pin(serving)
            .await
            .map_or_else(|| "the serving node".to_owned(), |name| format!("node {name}"));
        refusal.reworded(format!(
            "{node} runs an older version that does not support this request; upgrade it first (`odgm node list` \
             shows the versions)"
        ))
    }

    /// Returns how long a request may be retried with the same id. A quarter of the nodes' window is reserved
    /// for the last retry, which may be in flight for a while.
    pub(super) fn remembered(&self) -> Duration {
        Duration::from_millis(self.rid_window_ms.load(Ordering::Relaxed)).mul_f64(0.75)
    }

    async fn attempt(&self, call: Call, target: Option<Target<'_>>) -> Result<Attempt> {
        match target {
            Some(target) => self.fast_attempt(call, target).await,
            None => self.attempt_on(&self.session, call).await,
        }
    }

    /// Makes one attempt to update the cached metadata, and returns the number of partitions. Fails only with
    /// `NO_COLLECTION`.
    pub(super) async fn refresh(
        &self,
        collection: &CollectionName,
        left: Duration,
    ) -> Result<Option<u32>, Refusal> {
        match self.attempt_on(&self.session, self.meta_call(collection, left.min(REFRESH_TIMEOUT))).await {
            Ok(Attempt::Answered(sample)) => {
                Ok(wire::json(&sample).ok().map(|meta| self.remember(collection, meta).partitions))
            }
            Ok(Attempt::Refused(refused)) if refused.code == Code::NoCollection => {
                self.forget(collection);
                Err(refused)
            }
            _ => Ok(None),
        }
    }

    /// Follows a change of the number of partitions, after an attempt got `WRONG_PARTITION` or no reply.
    fn relocate(
        &self,
        collection: &CollectionName,
        key: &mut KeyExpr<'static>,
        refusal: Option<Refusal>,
    ) -> Option<Refusal> {
        let (keys, partitions) = (&self.options.keys, self.known_partitions(collection));
        let parse = |plane| keys.parse(plane, key.as_str()).map(|(_, asked, object)| (plane, asked, object));
        let Some((plane, asked, object)) = parse(Plane::Data).or_else(|| parse(Plane::Command)) else {
            // A request to a whole partition has no other destination.
            let partition = key.rsplit('/').next().and_then(|partition| partition.parse::<u32>().ok());
            let former = partition.zip(partitions).filter(|(partition, partitions)| partition >= partitions);
            return refusal.or_else(|| former.map(|(_, partitions)| former_partition(partitions)));
        };
        let computed = partitions
            .map(|partitions| self.known_partitioner(collection).partition(&object.object, partitions));
        // The metadata may be unavailable, or older or newer than the partition that replied.
        let named = refusal
            .as_ref()
            .and_then(|it| it.facts.get("partition")?.as_u64()?.try_into().ok().map(Partition));
        let owner = computed.filter(|computed| *computed != asked).or(named).unwrap_or(asked);
        *key = keys.object(plane, collection, owner, &object);
        refusal.map(|_| repartitioning())
    }
}
