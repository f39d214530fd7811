//! Collects the replies to a list or a replay, and retries the request until its page is complete.

use std::collections::HashMap;
use std::sync::Arc;

use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::reply::{Answer, End, decode};
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_transport::Session;
use odgm_transport::session::Call;

use super::attempt::weight;
use super::endpoints::Exchange;
use super::permissions::Action;
use super::retry::Retry;
use super::watch::unpack;
use super::{ClientError, Event, Found, GridClient, Listed, Result, wire};

/// The outcome of one request for a page.
#[expect(clippy::large_enum_variant, reason = "returned and unpacked at once")]
enum Collected {
    Complete(Vec<Event>, End),
    /// The values exceeded the client's buffer after this number of keys.
    Overflowed {
        fitting: usize,
    },
    Refused(Refusal),
    Nothing,
}

impl GridClient {
    /// Returns a complete page. The keys of a list are returned as puts.
    pub(super) async fn page(
        &self,
        plane: Plane,
        (collection, partition): (&CollectionName, Partition),
        mut call: Call,
    ) -> Result<(Vec<Event>, End)> {
        let (mut retry, mut pending) = (Retry::read(self.options.deadline), self.pending(&call.key));
        loop {
            // A page may take until the deadline; only a query that ends without a result is worth retrying.
            call.timeout = retry.left();
            let refusal = match self
                .collect_directly(plane, (collection, partition), self.with_moment(call.clone()))
                .await?
            {
                Collected::Overflowed { fitting } => {
                    self.shorten(&mut call, fitting)?;
                    continue;
                }
                Collected::Complete(events, end) => {
                    // While a collection switches to new partitions, the old ones may still reply to a list.
                    if plane == Plane::Event
                        || self.known_partitions(collection).is_none_or(|known| known == end.partitions)
                        || self.meta(collection).await?.partitions == end.partitions
                    {
                        pending.served();
                        return Ok((events, end));
                    }
                    None
                }
                Collected::Refused(refusal) => {
                    pending.refused(refusal.code);
                    Some(self.name_older_node(refusal, Some(collection), call.key.as_str()).await)
                }
                Collected::Nothing => {
                    match self.permissions.current_refusal(Action::Query, &call.key, retry.left()).await {
                        Some(forbidden) => Some(forbidden),
                        None => match self.refresh(collection, retry.left()).await {
                            Ok(Some(count)) if partition.0 >= count && plane == Plane::Event => {
                                let message = format!("collection {collection} has no partition {partition}");
                                Some(Refusal::new(Code::NoCollection, message))
                            }
                            Ok(Some(count)) if partition.0 >= count => Some(former_partition(count)),
                            refreshed => refreshed.err(),
                        },
                    }
                }
            };
            retry.after(refusal).await?;
        }
    }

    /// Returns the complete pages among the replies to a list of all partitions.
    pub(super) async fn collect_partitions(
        &self,
        partitions: u32,
        call: Call,
    ) -> Result<HashMap<Partition, (Vec<Listed>, End)>> {
        let count_only = call.parameters.split(';').any(|parameter| parameter == "count=1");
        let mut replies = Exchange::start(&self.session, self.moving.as_deref(), call).await?;
        let (mut open, mut complete, mut bytes) = (HashMap::<_, Vec<_>>::new(), HashMap::new(), 0);
        while complete.len() < partitions as usize
            && bytes <= self.buffer_bytes
            && let Some(reply) = replies.next().await
        {
            match decode(reply) {
                Answer::Sample(sample) => {
                    bytes += sample.size();
                    let (partition, key) = wire::key(&self.options.keys, Plane::Data, &sample)?;
                    let found = Found::read(sample)?;
                    open.entry((partition, Some(found.incarnation))).or_default().push(Listed { key, found });
                }
                Answer::End(end) => {
                    let partition = Partition(end.partition);
                    let keys = open.remove(&(partition, hex_16(&end.incarnation))).unwrap_or_default();
                    if end.partitions == partitions && (count_only || end.count == keys.len() as u64) {
                        complete.insert(partition, (keys, end));
                    }
                }
                Answer::Refused(_) | Answer::Foreign(_) => {}
            }
        }
        Ok(complete)
    }

    /// Asks the node that serves the partition for the page of a list, or else the client's own node.
    async fn collect_directly(
        &self,
        plane: Plane,
        (collection, partition): (&CollectionName, Partition),
        call: Call,
    ) -> Result<Collected> {
        if plane == Plane::Data
            && let Some(route) = self.route(collection, partition)
        {
            tokio::select! {
                biased;
                collected = self.collect(&route.session, plane, call.clone()) => match collected {
                    Ok(Collected::Nothing) | Err(_) => {}
                    collected => return collected,
                },
                () = self.outdated(&route, collection, partition) => {}
            }
            route.suspend();
        }
        self.collect(&self.session, plane, call).await
    }

    async fn collect(&self, session: &Arc<dyn Session>, plane: Plane, call: Call) -> Result<Collected> {
        let has = |flag| call.parameters.split(';').any(|parameter| parameter == flag);
        let (count_only, is_packed, keys) =
            (has("count=1"), has("pack=1") || has("pack=all"), &self.options.keys);
        let mut replies = Exchange::start(session, self.moving.as_deref(), call).await?;
        let (mut events, mut refusals, mut bytes) = (Vec::new(), Vec::new(), 0);
        while let Some(reply) = replies.next().await {
            match decode(reply) {
                Answer::Sample(sample) => {
                    bytes += sample.size();
                    if bytes > self.buffer_bytes && !events.is_empty() {
                        return Ok(Collected::Overflowed { fitting: events.len() });
                    } else if is_packed {
                        events.extend(unpack(keys, plane, &sample)?);
                    } else {
                        let (partition, key) = wire::key(keys, plane, &sample)?;
                        events.push(Event { partition, key, deleted: false, found: Found::read(sample)? });
                    }
                }
                Answer::End(end) => {
                    // An old and a new partition with the same number may both be replying.
                    let incarnation = hex_16(&end.incarnation);
                    events.retain(|event| Some(event.found.incarnation) == incarnation);
                    if count_only || end.count == events.len() as u64 {
                        return Ok(Collected::Complete(events, end));
                    } else if plane != Plane::Event {
                        let message = format!("received {} keys, but END counts {}", events.len(), end.count);
                        return Err(ClientError::Malformed(message));
                    }
                }
                Answer::Refused(refusal) => refusals.push(refusal),
                Answer::Foreign(_) => {}
            }
        }
        Ok(refusals.into_iter().max_by_key(weight).map_or(Collected::Nothing, Collected::Refused))
    }
}
