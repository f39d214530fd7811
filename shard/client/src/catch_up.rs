//! The requests with which a watch catches up with a partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::{Code, End, Refusal, ShardAddress, quiet};
use tokio::time::timeout;

use super::buffer::Reserved;
use super::page::{Listed, Pages};
use super::{ClientError, CollectionMeta, Event, Result};

/// A check that is not confirmed by then becomes a replay, which reports problems and follows the client to another node.
const QUIET_TIMEOUT: Duration = Duration::from_millis(750);

/// The position of a watch in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The next expected revision.
    pub next: u64,
    /// The incarnation that the revision belongs to, in hexadecimal; `None` until one is known.
    pub incarnation: Option<String>,
}

/// A request to one partition.
#[derive(Debug, Clone)]
pub(super) enum Request {
    /// The current revision.
    Position,
    /// The page of the list after a cursor.
    List(Option<String>),
    /// Like `List`, with all pages from one view. The cursor begins with that view.
    View(Option<String>),
    /// At most this many changes from a position.
    Replay(Place, usize),
    /// Like `Replay`, for a watch of one object that expects no change.
    Check(Place, usize),
}

/// The result of a [`Request`], in addition to its END record.
#[derive(Debug)]
pub(super) enum Reply {
    Position,
    List(Vec<Listed>),
    Replay(Vec<Event>),
}

/// A failed request, and the metadata of the collection afterwards, which shows whether it was recreated.
pub(super) type Failed = (Box<ClientError>, Option<Arc<CollectionMeta>>);

impl Request {
    /// Sends the request to one of `partitions` partitions, with retries.
    pub(super) async fn send(
        self,
        pages: &Pages,
        partition: Partition,
        partitions: u32,
    ) -> Result<(Reply, End), Failed> {
        let error = match self.reply_in_turn(pages, partition, partitions).await {
            Ok((reply, end)) if end.partitions == partitions => return Ok((reply, end)),
            Ok(_) => {
                ClientError::Refused(Refusal::new(Code::Compacted, "the number of partitions has changed"))
            }
            Err(error) => error,
        };
        let Pages { client, selected, .. } = pages;
        let meta = timeout(client.options.attempt, client.meta(&selected.collection)).await;
        Err((Box::new(error), meta.ok().and_then(Result::ok)))
    }

    async fn reply_in_turn(
        self,
        pages: &Pages,
        partition: Partition,
        partitions: u32,
    ) -> Result<(Reply, End)> {
        let Some((buffer, turns)) = pages.client.shared.as_deref() else {
            return self.reply(pages, partition, partitions).await;
        };
        let mut reserved = Reserved::default();
        loop {
            let turn = turns.take(&pages.selected.collection, partition).await;
            let (mut reply, end) = turn.run(self.clone().reply(pages, partition, partitions)).await?;
            let Reply::Replay(events) = &mut reply else { return Ok((reply, end)) };
            // The client's own buffer limits a page, except for its last change.
            let bytes: usize =
                events.iter().map(|event| event.found.value.len() + event.found.attachment.len()).sum();
            let excess = bytes.saturating_sub(pages.client.buffer_bytes);
            if buffer.try_grow(&mut reserved, excess) {
                if let Some(last) = events.last_mut() {
                    last.found.value = reserved.attach(std::mem::take(&mut last.found.value));
                }
                return Ok((reply, end));
            }
            // Nothing is held while waiting, so the page is requested again.
            drop((reply, reserved));
            reserved = buffer.reserve(excess).await;
        }
    }

    async fn reply(self, pages: &Pages, partition: Partition, partitions: u32) -> Result<(Reply, End)> {
        let Pages { client, selected, .. } = pages;
        let (collection, pattern) = (&selected.collection, selected.pattern.as_str());
        if let Request::Check(place, _) = &self
            && let Ok(Some(end)) =
                timeout(QUIET_TIMEOUT, confirm_quiet(pages, partition, partitions, place)).await
        {
            return Ok((Reply::Replay(Vec::new()), end));
        }
        match self {
            Request::Position => {
                let mut replayed = client.replay(collection, partition, pattern, &[("from", "now")]).await;
                // A node of an earlier version reports its revision only at the end of a real replay.
                if replayed.as_ref().is_err_and(|error| error.code() == Some(Code::InvalidParameter)) {
                    replayed = client.replay(collection, partition, pattern, &[("limit", "1")]).await;
                }
                Ok((Reply::Position, replayed?.1))
            }
            Request::View(cursor) => {
                let (view, cursor) = cursor.as_deref().and_then(|both| both.split_once(' ')).unzip();
                let parameters = [("pack", "1"), ("view", view.unwrap_or("new"))];
                let (keys, mut end) = pages.fetch(partition, cursor, selected.page, &parameters).await?;
                end.next = end.next.map(|next| format!("{} {next}", end.view.as_deref().unwrap_or("new")));
                Ok((Reply::List(keys), end))
            }
            Request::List(cursor) => {
                let (keys, end) = pages.fetch(partition, cursor.as_deref(), selected.page, &[]).await?;
                Ok((Reply::List(keys), end))
            }
            Request::Replay(place, limit) | Request::Check(place, limit) => {
                let (from, limit) = (place.next.to_string(), limit.to_string());
                let mut given = vec![("from", from.as_str()), ("limit", limit.as_str())];
                given.extend(place.incarnation.as_deref().map(|incarnation| ("incarnation", incarnation)));
                let (events, end) = client.replay(collection, partition, pattern, &given).await?;
                Ok((Reply::Replay(events), end))
            }
        }
    }
}

/// Returns the END record of an empty replay, if the partition confirms that nothing has changed.
///
/// This request has the key of the watch's subscription, whose route zenoh has cached. It would compare any other key with
/// all subscriptions of the collection (`Resource::get_matches`).
async fn confirm_quiet(pages: &Pages, partition: Partition, partitions: u32, place: &Place) -> Option<End> {
    let Pages { client, selected, .. } = pages;
    if selected.partition.is_some() || client.formats.load(Ordering::Relaxed) < quiet::FORMATS {
        return None;
    }
    let incarnation = place.incarnation.as_deref()?;
    let mut from = vec![0; partition.0 as usize];
    from.push(place.next);
    let mut answers = client.ask_quiet((&selected.collection, &selected.pattern), incarnation, &from)?;
    let revision = loop {
        let answer = answers.next().await?.err().as_ref().and_then(quiet::decode);
        if let Some((_, revision)) = answer.filter(|(of, _)| *of == partition) {
            break revision;
        }
    };
    let shard = ShardAddress { collection: selected.collection.clone(), partition, partitions };
    Some(End::new(&shard, hex_16(incarnation)?, revision, 0, None))
}
