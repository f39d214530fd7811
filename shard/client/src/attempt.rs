//! One attempt of a request: as a query of its own, or as part of a batch.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::reply::{Answer, decode};
use odgm_shard_protocol::protocol::{Body, Code, Effect, Plane, Refusal, batch};
use odgm_transport::Session;
use odgm_transport::session::{Call, Priority, Reply, Sample};
use odgm_transport::timer::BoxFuture;

use super::batcher::{Destination, Outcome, Turn};
use super::endpoints::Exchange;
use super::failover::{OVERDUE, PROBE_INTERVAL};
use super::routes::Route;
use super::{GridClient, Result};

/// A larger request gains nothing from a batch, and would delay the others.
const MAX_BATCHED_BYTES: usize = 16 << 10;

/// The outcome of one attempt.
pub(super) enum Attempt {
    Answered(Box<Sample>),
    Refused(Refusal),
    Nothing,
}

/// The target of a request that names one key and does not wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) plane: Plane,
    pub(super) collection: &'a CollectionName,
    pub(super) partition: Partition,
    pub(super) key: &'a ObjectKey,
}

impl Attempt {
    /// Adds a reply to a request with these parameters.
    fn with(self, reply: Reply, parameters: &str) -> Self {
        match (decode(reply), self) {
            (Answer::Sample(sample), _) => Attempt::Answered(Box::new(sample)),
            (Answer::Refused(refused), earlier) if !refused.answers(parameters) => {
                tracing::debug!(%refused, "ignoring a refusal meant for another request");
                earlier
            }
            (Answer::Refused(refused), Attempt::Refused(worst)) if weight(&worst) >= weight(&refused) => {
                Attempt::Refused(worst)
            }
            (Answer::Refused(refused), _) => Attempt::Refused(refused),
            (Answer::End(_) | Answer::Foreign(_), earlier) => earlier,
        }
    }
}

impl GridClient {
    /// Sends a query, and waits for its first successful reply or for all refusals.
    #[inline(never)]
    pub(super) fn attempt_on<'a>(
        &'a self,
        session: &'a Arc<dyn Session>,
        call: Call,
    ) -> BoxFuture<'a, Result<Attempt>> {
        Box::pin(async move {
            let parameters = call.parameters.clone();
            let (mut replies, mut attempt) =
                (Exchange::start(session, self.moving.as_deref(), call).await?, Attempt::Nothing);
            while !matches!(attempt, Attempt::Answered(_))
                && let Some(reply) = replies.next().await
            {
                attempt = attempt.with(reply, &parameters);
            }
            Ok(attempt)
        })
    }

    /// Makes an attempt by the fastest way: together with concurrent requests, and straight to the serving node.
    pub(super) async fn fast_attempt(&self, call: Call, target: Target<'_>) -> Result<Attempt> {
        let Target { plane, collection, partition, key } = target;
        let bytes: usize = [&call.payload, &call.attachment].into_iter().flatten().map(Bytes::len).sum();
        let whole = || self.options.keys.partition(plane, collection, partition);
        let may_wait = bytes <= MAX_BATCHED_BYTES && call.priority == Priority::Data;
        let pattern = self.permissions.batch_pattern(whole, &call.key).filter(|_| may_wait);
        let Some(pattern) = pattern else {
            return Box::pin(self.direct_attempt(collection, partition, call)).await;
        };
        let first = self.first_partition_of_node(target);
        let destination = Destination {
            plane,
            collection: collection.clone(),
            partition: first.unwrap_or(partition),
            is_for_node: first.is_some(),
            pattern,
        };
        let request = || {
            let Call { parameters, payload, encoding, attachment, .. } = call.clone();
            batch::Request { key: key.clone(), parameters, body: Body { payload, encoding, attachment } }
        };
        let send = || {
            let (client, destination, timeout) = (self.clone(), destination.clone(), call.timeout);
            move |requests| client.send_batch(destination, requests, timeout)
        };
        let (sending, position) = match self.batcher.submit(&destination, request, send) {
            Turn::Alone(in_flight) => {
                let attempt = Box::pin(self.direct_attempt(collection, partition, call)).await?;
                if let Attempt::Answered(_) = attempt {
                    in_flight.succeeded();
                }
                return Ok(attempt);
            }
            Turn::Batched(sending, position) => (sending, position),
        };
        let Ok(outcome) = tokio::time::timeout(call.timeout, sending).await else {
            return Ok(Attempt::Nothing);
        };
        match &*outcome {
            Outcome::Answered(replies) => {
                let Some(reply) = replies.get(position).cloned().flatten() else {
                    return Ok(Attempt::Nothing);
                };
                let reply = reply.map(|sample| Sample { key: call.key.clone(), ..sample });
                match Attempt::Nothing.with(reply, &call.parameters) {
                    Attempt::Refused(refused)
                        if refused.code == Code::NotLeader && destination.is_for_node => {}
                    attempt => return Ok(attempt),
                }
            }
            Outcome::Refused(refused) if destination.partition == partition => {
                return Ok(Attempt::Refused(refused.clone()));
            }
            Outcome::Refused(_) | Outcome::Unsupported => {}
            Outcome::Unknown => return Ok(Attempt::Nothing),
        }
        // The request did not reach its partition, which may have moved.
        self.poll_meta(collection).await;
        self.attempt_on(&self.session, call).await
    }

    /// Returns the first partition on the node that serves a target, if one batch may be for all of them.
    fn first_partition_of_node(&self, target: Target<'_>) -> Option<Partition> {
        if target.plane == Plane::Near || self.formats.load(Ordering::Relaxed) < batch::NODE_SCOPE_FORMATS {
            return None;
        }
        let known = self.lock();
        let shards = &known.get(target.collection)?.1.shards;
        let node = shards.get(target.partition.0 as usize)?.serving.as_ref()?;
        shards
            .iter()
            .find(|shard| shard.serving.as_ref() == Some(node))
            .map(|shard| Partition(shard.partition))
    }

    async fn send_batch(self, to: Destination, requests: Vec<batch::Request>, timeout: Duration) -> Outcome {
        let keys = &self.options.keys;
        let key = match &to.pattern {
            None => Ok(keys.partition(to.plane, &to.collection, to.partition)),
            Some(pattern) => keys.matching(to.plane, &to.collection, to.partition, pattern),
        };
        let Ok(key) = key else { return Outcome::Unsupported };
        let id = Some(Bytes::copy_from_slice(uuid::Uuid::new_v4().as_bytes()));
        let parameters = match to.is_for_node {
            true => format!("{};{}", batch::PARAMETER, batch::NODE_SCOPE),
            false => batch::PARAMETER.to_owned(),
        };
        let payload = Some(batch::encode(&requests));
        let call = Call { parameters, payload, attachment: id.clone(), ..Call::new(key, timeout) };
        match self.direct_attempt(&to.collection, to.partition, call).await {
            Ok(Attempt::Answered(reply)) if reply.attachment == id => {
                let replies = batch::decode_results(&reply).filter(|replies| replies.len() == requests.len());
                replies.map_or(Outcome::Unknown, Outcome::Answered)
            }
            Ok(Attempt::Refused(refused)) if refused.code.is_failure() => Outcome::Refused(refused),
            // The query was not sent, and each caller learns why from its own.
            Ok(Attempt::Refused(_)) | Err(_) => Outcome::Unsupported,
            Ok(_) => Outcome::Unknown,
        }
    }

    /// Sends a query to the node that serves a partition, if the client has a connection to it.
    async fn direct_attempt(
        &self,
        collection: &CollectionName,
        partition: Partition,
        call: Call,
    ) -> Result<Attempt> {
        let Some(route) = self.route(collection, partition) else {
            return self.attempt_on(&self.session, call).await;
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.attempt_on(&route.session, call) => outcome.unwrap_or(Attempt::Nothing),
            () = self.outdated(&route, collection, partition) => Attempt::Nothing,
        };
        if matches!(outcome, Attempt::Nothing) {
            route.suspend();
        }
        Ok(outcome)
    }

    /// Updates the cached metadata, unless another request has just done so.
    async fn poll_meta(&self, collection: &CollectionName) {
        let is_old = self.lock().get(collection).is_none_or(|(at, _)| at.elapsed() >= PROBE_INTERVAL);
        if is_old && let Ok(_turn) = self.refreshing.try_lock() {
            drop(Box::pin(self.refresh(collection, Duration::MAX)).await);
        }
    }

    /// Completes when a request is overdue, and the client's own node reports that its route no longer serves.
    pub(super) async fn outdated(
        &self,
        route: &Arc<Route>,
        collection: &CollectionName,
        partition: Partition,
    ) {
        tokio::time::sleep(OVERDUE).await;
        loop {
            self.poll_meta(collection).await;
            if self.route(collection, partition).is_none_or(|now| !Arc::ptr_eq(&now, route)) {
                return;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

/// Ranks refusals: one from the state machine ranks highest, then one with an unknown outcome.
pub(super) fn weight(refused: &Refusal) -> u8 {
    match refused.code {
        Code::NotLeader => 0,
        Code::Busy | Code::NoCollection | Code::ReadOnly | Code::Quota => 1,
        code if code.applied() == Effect::Unknown => 2,
        _ => 3,
    }
}
