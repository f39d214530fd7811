//! Reads several partitions at a time and merges their keys in order. The output is then reproducible, and an
//! import of it keeps several partitions busy.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use odgm_shard_client::copy::{CopyOptions, Reader, Write};
use odgm_shard_client::{ClientError, GridClient, Listed, Page};
use odgm_shard_protocol::object::{CollectionName, ObjectId, Partition};
use odgm_shard_protocol::protocol::Code;
use tokio_util::task::AbortOnDropHandle;

use crate::output::Failure;

/// Number of partitions that are merged. Each holds up to two pages in memory.
const LANES: usize = 8;
/// Number of keys and of bytes at which a chunk ends.
const CHUNK_KEYS: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// The keys of a collection.
pub(super) struct Merge<'a> {
    client: &'a GridClient,
    collection: &'a CollectionName,
    unstarted: Range<u32>,
    lanes: Vec<Lane>,
    last_object: Option<ObjectId>,
    /// The numbers of objects and of keys that were returned.
    pub(super) objects: u64,
    pub(super) keys: u64,
    /// The partitions whose view was lost, and that were continued in a new one.
    pub(super) interrupted: BTreeSet<Partition>,
}

type Fetch = AbortOnDropHandle<(Reader, Result<Option<Page>, ClientError>)>;

struct Lane {
    partition: Partition,
    keys: VecDeque<Listed>,
    /// The request for the next page, until the partition has ended.
    fetch: Option<Fetch>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(client: &'a GridClient, collection: &'a CollectionName, partitions: u32) -> Self {
        Merge {
            client,
            collection,
            unstarted: 0..partitions,
            lanes: Vec::new(),
            last_object: None,
            objects: 0,
            keys: 0,
            interrupted: BTreeSet::new(),
        }
    }

    /// Returns the next keys, or `None` at the end. The keys of an object are consecutive.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Vec<Write>>, Failure> {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while chunk.len() < CHUNK_KEYS && bytes < CHUNK_BYTES {
            for lane in self.lanes.iter_mut().filter(|lane| lane.keys.is_empty()) {
                lane.refill(&mut self.interrupted).await?;
            }
            let filled = self.lanes.iter_mut().map(|lane| &mut lane.keys).filter(|keys| !keys.is_empty());
            match filled.min_by(|one, other| one[0].key.cmp(&other[0].key)).and_then(VecDeque::pop_front) {
                Some(listed) => {
                    let previous = self.last_object.replace(listed.key.object.clone());
                    self.objects += u64::from(previous != self.last_object);
                    self.keys += 1;
                    let write = Write::from(listed);
                    bytes += write.size();
                    chunk.push(write);
                }
                None if self.unstarted.is_empty() => break,
                None => self.start_lanes(),
            }
        }
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }

    fn start_lanes(&mut self) {
        let lane = |partition| {
            let reader = Reader::new(self.client, self.collection, partition, "**", CopyOptions::default());
            Lane { partition, keys: VecDeque::new(), fetch: Some(fetch(reader)) }
        };
        self.lanes = self.unstarted.by_ref().take(LANES).map(Partition).map(lane).collect();
    }
}

impl Lane {
    /// Waits until the lane has keys, or its partition has ended.
    async fn refill(&mut self, interrupted: &mut BTreeSet<Partition>) -> Result<(), Failure> {
        while self.keys.is_empty()
            && let Some(fetching) = self.fetch.take()
        {
            let (reader, page) = fetching.await.map_err(|error| Failure::Refused(error.to_string()))?;
            match page {
                Ok(Some(page)) => self.keys = page.objects.into(),
                Ok(None) => break,
                Err(error) if error.earliest().is_some() => return Err(error.into()),
                // What was printed cannot be taken back, so the reader continues after the last key.
                Err(error) if error.code() == Some(Code::Compacted) => _ = interrupted.insert(self.partition),
                Err(error) => return Err(error.into()),
            }
            self.fetch = Some(fetch(reader));
        }
        Ok(())
    }
}

fn fetch(mut reader: Reader) -> Fetch {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let page = reader.next_page().await;
        (reader, page)
    }))
}
