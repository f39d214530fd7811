//! Retries a request until its outcome is known.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{CollectionName, Partition, partition_of};
use odgm_shard_protocol::protocol::refusal::{former_partition, repartitioning};
use odgm_shard_protocol::protocol::{Code, Effect, Plane, Refusal};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Sample};

use super::attempt::{Attempt, Target, attempt};
use super::permissions::Action;
use super::{ClientError, GridClient, Result, wire};

/// Initial delay between retries.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum delay between retries.
const LONGEST_PAUSE: Duration = Duration::from_millis(400);
/// Number of retries for a refusal that is "final only after a repeat".
const REPEATS: u32 = 3;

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
    pub(super) async fn ask_about(
        &self,
        mut target: Option<Target<'_>>,
        question: &Question,
    ) -> Result<Sample> {
        let mut key = question.call.key.clone();
        if let Some(forbidden) = self.permissions.refusal(Action::Query, &key).await {
            return Err(ClientError::Refused(forbidden));
        }
        let start = Instant::now();
        let mut timeout = self.options.deadline;
        if question.changes && question.repeats == Repeats::Once {
            timeout = timeout.min(self.remembered());
        }
        let deadline = start + timeout;
        let (mut last, mut unknown, mut pause, mut repeats) = (None, false, PAUSE, 0);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let call =
                Call { key: key.clone(), timeout: left.min(question.call.timeout), ..question.call.clone() };
            let (mut attempt, mut is_gone) = (self.attempt(call, target.take()).await?, None);
            if let Attempt::Nothing | Attempt::Refused(Refusal { code: Code::WrongPartition, .. }) = attempt
                && let Some(collection) = &question.collection
            {
                unknown |= question.changes && matches!(attempt, Attempt::Nothing);
                // Requests often time out together, and the metadata of many partitions is large.
                let turn = self.refreshing.try_lock();
                if turn.is_ok() || !matches!(attempt, Attempt::Nothing) {
                    is_gone = self.refresh(collection, deadline).await.err();
                }
                attempt = self.relocate(collection, &mut key, attempt);
            }
            match attempt {
                Attempt::Misdirected => last = Some(repartitioning()),
                Attempt::Answered(sample) => return Ok(*sample),
                Attempt::Refused(refused) => {
                    unknown |= refused.code.applied() == Effect::Unknown && question.changes;
                    match refused.code {
                        Code::NotLeader | Code::Busy | Code::Unavailable | Code::Timeout => {}
                        Code::NoCollection | Code::ReadOnly | Code::Quota if repeats < REPEATS => {
                            repeats += 1
                        }
                        // An earlier attempt may have been applied before a repartition.
                        Code::Internal | Code::WrongPartition if unknown => {
                            last = Some(refused);
                            break;
                        }
                        _ => {
                            if let (Some(collection), Code::NoCollection) =
                                (&question.collection, refused.code)
                            {
                                self.forget(collection);
                            }
                            return Err(ClientError::Refused(refused));
                        }
                    }
                    last = Some(refused);
                }
                Attempt::Nothing => {
                    unknown |= question.changes;
                    if let Some(forbidden) = self.permissions.current_refusal(Action::Query, &key).await {
                        // A change may have been applied just before the permission was revoked.
                        return Err(match unknown {
                            true => ClientError::Unknown {
                                waited: start.elapsed(),
                                last: Some(forbidden),
                                rid: None,
                            },
                            false => ClientError::Refused(forbidden),
                        });
                    }
                    if let Some(refused) = is_gone {
                        repeats += 1;
                        if repeats >= REPEATS {
                            return Err(ClientError::Refused(refused));
                        }
                    }
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            tokio::time::sleep(pause.min(left)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        match last {
            // Every attempt got a reply, and every reply said that nothing was applied.
            Some(refused) if !unknown && question.changes => Err(ClientError::Refused(refused)),
            last => Err(ClientError::Unknown { waited: start.elapsed(), last, rid: question.rid.clone() }),
        }
    }

    /// Returns how long a request may be retried with the same id. A quarter of the nodes' window is reserved
    /// for the last retry, which may be in flight for a while.
    pub(super) fn remembered(&self) -> Duration {
        Duration::from_millis(self.rid_window_ms.load(Ordering::Relaxed)).mul_f64(0.75)
    }

    async fn attempt(&self, call: Call, target: Option<Target<'_>>) -> Result<Attempt> {
        match target {
            Some(target) => self.fast_attempt(call, target).await,
            None => attempt(&*self.session, call).await,
        }
    }

    /// Makes one attempt to update the cached metadata. Fails only with `NO_COLLECTION`.
    async fn refresh(&self, collection: &CollectionName, deadline: Instant) -> Result<(), Refusal> {
        let left = deadline.saturating_duration_since(Instant::now());
        match attempt(&*self.session, self.meta_call(collection, left.min(Duration::from_secs(1)))).await {
            Ok(Attempt::Answered(sample)) => {
                drop(wire::json(&sample).map(|meta| self.remember(collection, meta)))
            }
            Ok(Attempt::Refused(refused)) if refused.code == Code::NoCollection => {
                self.forget(collection);
                return Err(refused);
            }
            _ => {}
        }
        Ok(())
    }

    /// Follows a change of the number of partitions, after an attempt got `WRONG_PARTITION` or no reply.
    fn relocate(&self, collection: &CollectionName, key: &mut KeyExpr<'static>, attempt: Attempt) -> Attempt {
        let (keys, partitions) = (&self.options.keys, self.known_partitions(collection));
        let parse = |plane| keys.parse(plane, key.as_str()).map(|(_, asked, object)| (plane, asked, object));
        let Some((plane, asked, object)) = parse(Plane::Data).or_else(|| parse(Plane::Command)) else {
            // A request to a whole partition has no other destination.
            let partition = key.rsplit('/').next().and_then(|partition| partition.parse::<u32>().ok());
            return match (attempt, partition.zip(partitions)) {
                (Attempt::Nothing, Some((partition, partitions))) if partition >= partitions => {
                    Attempt::Refused(former_partition(partitions))
                }
                (attempt, _) => attempt,
            };
        };
        let computed = partitions.map(|partitions| partition_of(&object.object, partitions));
        // The metadata may be unavailable, or older or newer than the partition that replied.
        let (named, attempt) = match attempt {
            Attempt::Refused(refused) => {
                let named = refused.facts.get("partition").and_then(|named| named.as_u64()?.try_into().ok());
                (named.map(Partition), Attempt::Misdirected)
            }
            other => (None, other),
        };
        let owner = computed.filter(|computed| *computed != asked).or(named).unwrap_or(asked);
        *key = keys.object(plane, collection, owner, &object);
        attempt
    }
}
