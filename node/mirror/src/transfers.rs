//! Moves deltas over the link in parts. Other requests pass between the parts, and a transfer continues after a failure.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard_client::{ClientError, Result};
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::delta::{self, Signature};
use odgm_shard_protocol::protocol::transfer::{Comparison, DeltaId, Transfer};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use crate::end::End;

/// The size of the first part, which takes half a second at 128 kbit/s, and the limits of later ones.
const FIRST_PART: usize = 8 << 10;
const PARTS: (usize, usize) = (2 << 10, 1 << 20);
/// Many keys may each have this much in flight.
const MAX_UNSPLIT: usize = 64 << 10;
/// Parts grow while they take less than this, and shrink when they take twice as long.
const PART_TIME: Duration = Duration::from_millis(750);
/// Only a few transfers of more parts run at a time, because the node holds their deltas in memory.
const LONG_PARTS: usize = 8;
const LONG_TRANSFERS: usize = 2;
/// The largest value that a node can store.
const MAX_VALUE_BYTES: usize = 64 << 20;
/// Number of tries if the node drops a delta, as it does when another replica begins to serve.
pub(crate) const TRIES: usize = 4;

/// One direction of the link.
#[derive(Debug)]
struct Way {
    part: Cell<usize>,
    in_flight: Mutex<()>,
    long: Semaphore,
}

impl Default for Way {
    fn default() -> Self {
        Way { part: Cell::new(FIRST_PART), in_flight: Mutex::default(), long: Semaphore::new(LONG_TRANSFERS) }
    }
}

impl Way {
    fn unsplit(&self) -> usize {
        self.part.get().min(MAX_UNSPLIT)
    }

    async fn admit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        if bytes > self.part.get() * LONG_PARTS { self.long.acquire().await.ok() } else { None }
    }

    /// Moves the next part of `left` bytes, and adapts the size of the parts.
    async fn next_part(
        &self,
        end: &End,
        left: usize,
        send: impl AsyncFnOnce(usize) -> Result<Bytes>,
    ) -> Result<Bytes> {
        let _in_flight = self.in_flight.lock().await;
        // If the attempt ends here, the link may have become slower.
        let part = self.part.replace(FIRST_PART.min(self.part.get()));
        let began = Instant::now();
        let reply = send(part.min(left)).await?;
        let target = PART_TIME.min(end.client.options().attempt / 4);
        let next = match began.elapsed() {
            took if took < target => part.max(part.min(left) * 2),
            took if took > target * 2 => part / 2,
            _ => part,
        };
        self.part.set(next.clamp(PARTS.0, PARTS.1));
        Ok(reply)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    up: Way,
    down: Way,
    /// What has arrived of unfinished downloads.
    received: RefCell<BTreeMap<ObjectKey, (DeltaId, Vec<u8>)>>,
    /// The last complete uploads.
    staged: RefCell<[DeltaId; 8]>,
}

impl Transfers {
    /// Returns the size up to which an upload is not split.
    pub(crate) fn unsplit_bytes(&self) -> usize {
        self.up.unsplit()
    }

    /// Reads a key in one request.
    pub(crate) async fn read_whole(end: &End, key: &ObjectKey) -> Result<(Comparison, Option<Value>)> {
        let found = compare(end, key, Signature::default(), u32::MAX as usize).await?;
        let value =
            (found.revision > 0).then(|| delta::apply(&found.first, &[], usize::MAX).ok_or_else(malformed));
        Ok((found, value.transpose()?))
    }

    /// Reads what differs from `base`. Calls `is_long` if that takes several requests.
    pub(crate) async fn read(
        &self,
        end: &End,
        key: &ObjectKey,
        mut base: &[u8],
        is_long: impl Fn(),
    ) -> Result<(Comparison, Option<Value>)> {
        let mut admitted = None;
        for _ in 0..TRIES {
            let found = compare(end, key, Signature::of(base), self.down.unsplit()).await?;
            let mut delta = found.first.clone();
            if delta.len() < found.delta.bytes {
                is_long();
                if admitted.is_none() {
                    admitted = self.down.admit(found.delta.bytes).await;
                }
                match self.fetch(end, key, &found).await {
                    Err(error) if error.code() == Some(Code::NotFound) => continue,
                    fetched => delta = fetched?,
                }
            }
            self.received.borrow_mut().remove(key);
            match delta::apply(&delta, base, MAX_VALUE_BYTES) {
                // Two chunks have the same hash.
                None if found.revision > 0 => base = &[],
                value => return Ok((found, value)),
            }
        }
        Transfers::read_whole(end, key).await
    }

    async fn fetch(&self, end: &End, key: &ObjectKey, found: &Comparison) -> Result<Bytes> {
        let mut part = Bytes::new();
        self.received.borrow_mut().retain(|other, (id, _)| other != key || *id == found.delta);
        loop {
            let offset = {
                let mut received = self.received.borrow_mut();
                let (_, bytes) =
                    received.entry(key.clone()).or_insert_with(|| (found.delta, found.first.to_vec()));
                bytes.extend_from_slice(&part);
                if bytes.len() >= found.delta.bytes {
                    return Ok(std::mem::take(bytes).into());
                }
                bytes.len()
            };
            let fetch = async |size| {
                end.client
                    .transfer(&end.name, key, &Transfer::Fetch(found.delta, offset, size), Bytes::new())
                    .await
            };
            part = self.down.next_part(end, found.delta.bytes - offset, fetch).await?;
            if part.is_empty() {
                return Err(malformed());
            }
        }
    }

    /// Returns the transfer and the payload of a put that replaces `base`, or `None` if a plain put is as good.
    pub(crate) async fn prepare_put(
        &self,
        end: &End,
        key: &ObjectKey,
        (value, base): (&Value, &[u8]),
        is_long: impl Fn(),
    ) -> Result<Option<(Transfer, Bytes)>> {
        let signature = Signature::of(base);
        if signature.is_empty() && value.size() <= self.up.unsplit() {
            return Ok(None);
        }
        let delta = Some(signature.delta(value))
            .filter(|delta| delta.len() < value.size() && delta::apply(delta, base, usize::MAX).is_some())
            .unwrap_or_else(|| Signature::default().delta(value));
        let id = DeltaId::of(&delta);
        if delta.len() <= self.up.unsplit() {
            return Ok(Some((Transfer::Put(id), delta)));
        }
        let stage = async |offset: usize, size| {
            end.client
                .transfer(&end.name, key, &Transfer::Stage(id, offset), delta.slice(offset..offset + size))
                .await
        };
        let length = |held: Bytes| serde_json::from_slice::<usize>(&held).map_err(|_| malformed());
        // After a condition has failed, the node usually still holds the delta.
        if self.staged.borrow().contains(&id) && length(stage(0, 0).await?)? == delta.len() {
            return Ok(Some((Transfer::Put(id), Bytes::new())));
        }
        is_long();
        let _admitted = self.up.admit(delta.len()).await;
        let mut offset = 0;
        while offset < delta.len() {
            offset = length(
                self.up.next_part(end, delta.len() - offset, async |size| stage(offset, size).await).await?,
            )?;
        }
        let mut staged = self.staged.borrow_mut();
        staged.rotate_right(1);
        staged[0] = id;
        Ok(Some((Transfer::Put(id), Bytes::new())))
    }
}

async fn compare(end: &End, key: &ObjectKey, signature: Signature, size: usize) -> Result<Comparison> {
    let reply =
        end.client.transfer(&end.name, key, &Transfer::Compare(signature, size), Bytes::new()).await?;
    Comparison::decode(&reply).filter(|found| found.delta.bytes <= MAX_VALUE_BYTES * 3).ok_or_else(malformed)
}

fn malformed() -> ClientError {
    ClientError::Malformed("the reply to a transfer is invalid".to_owned())
}
