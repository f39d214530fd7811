//! The requests for one stored file. They adapt to the link, and wait out outages.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use odgm_shard_protocol::model::file::{
    CHUNK_ENCODING, FILE_ENCODING, Manifest, Sha256, chunk_hash, chunk_key, chunk_pattern,
};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Priority;

use super::description::Description;
use super::local::hash;
use super::pace::Pace;
use super::report::{FilePhase, Reporter};
use crate::ask::{Question, Repeats};
use crate::attempt::Target;
use crate::retry::Retry;
use crate::{ClientError, Collection, Consistency, Found, GridClient, Put, Result, Selected};

const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// Chunks per page of a list. The node reads their values too.
const PAGE: usize = 128;

#[derive(Debug)]
pub(super) struct Remote {
    pub(super) client: GridClient,
    pub(super) collection: CollectionName,
    pub(super) key: ObjectKey,
    pace: Mutex<Pace>,
}

/// A manifest, and the revision at which it was read.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) manifest: Manifest,
    pub(super) executable: bool,
    revision: u64,
}

pub(super) fn refused(code: Code, message: String) -> ClientError {
    ClientError::Refused(Refusal::new(code, message))
}

impl Remote {
    pub(super) fn named(collection: &Collection<'_>, object: &str) -> Result<Self> {
        let object = ObjectId::parse(object)
            .map_err(|error| ClientError::Invalid(format!("a file is a whole object: {error}")))?;
        Ok(Remote {
            client: (*collection.client).clone(),
            collection: collection.name.clone(),
            key: ObjectKey { object, entry: None },
            pace: Mutex::new(Pace::FIRST),
        })
    }

    /// Fails within the client's deadline if the collection cannot have files, or does not respond.
    pub(super) async fn check(&self) -> Result<()> {
        let meta = self.client.meta(&self.collection).boxed().await?;
        if let kind @ ("mst" | "eventual") = meta.replication.as_str() {
            let message = format!("files need a raft or none collection, but {} is {kind}", self.collection);
            return Err(refused(Code::Unsupported, message));
        }
        self.stamp().await.map(drop)
    }

    /// Reads the object's own value without its payload.
    pub(super) async fn stamp(&self) -> Result<Option<Found>> {
        self.read(self.client.clone(), &self.key, &[("keys", "1")], None).boxed().await
    }

    pub(super) async fn own_value(&self) -> Result<Option<Found>> {
        Ok(self.repeat(|client| self.read(client, &self.key, &[], None).boxed()).await?.0)
    }

    pub(super) async fn version(&self) -> Result<Version> {
        let found = self.own_value().await?;
        let found = found.ok_or_else(|| refused(Code::NotFound, format!("there is no file {self}")))?;
        if found.encoding != FILE_ENCODING {
            return Err(refused(
                Code::InvalidParameter,
                format!("{self} is not a file, but an ordinary value"),
            ));
        }
        let Description { manifest, executable } = Description::parse(&found.value)
            .map_err(|problem| self.damaged(&format!("its manifest is invalid: {problem}")))?;
        Ok(Version { manifest, executable, revision: found.revision })
    }

    /// Returns a verified chunk. The request also keeps the other chunks of its version from being removed.
    pub(super) async fn get_chunk(&self, version: &Version, index: usize) -> Result<Bytes> {
        let wanted = version.manifest.chunks[index];
        let key = chunk_key(&self.key.object, wanted);
        let (found, took) =
            self.repeat(|client| self.read(client, &key, &[], Some(version.revision)).boxed()).await?;
        self.pace.lock().unpoisoned().record(took);
        let missing =
            || refused(Code::NotFound, format!("the file {self} lacks the chunk {wanted}; put it again"));
        let bytes = found.ok_or_else(missing)?.value;
        if hash(&bytes) != wanted || bytes.len() as u64 != version.manifest.span(index).1 {
            let remedy = format!("delete {}/{key}, and put the file again", self.collection);
            return Err(self.damaged(&format!("a chunk has the wrong hash or size; {remedy}")));
        }
        Ok(bytes)
    }

    pub(super) async fn put_chunk(&self, hash: Sha256, bytes: Bytes) -> Result<()> {
        let key = &chunk_key(&self.key.object, hash);
        let put = &Put { encoding: CHUNK_ENCODING.to_owned(), ..Put::value(bytes) };
        let sent = self.repeat(|client| {
            async move { client.put(&self.collection, key, put.clone(), None).await }.boxed()
        });
        let (_, took) = sent.await?;
        self.pace.lock().unpoisoned().record(took);
        Ok(())
    }

    /// Runs `transfer` for some chunks, as many at a time as the link allows.
    pub(super) async fn for_each<'a>(
        &self,
        (manifest, indexes): (&Manifest, Vec<usize>),
        reporter: &mut Reporter,
        transfer: impl Fn(usize) -> BoxFuture<'a, Result<u64>>,
    ) -> Result<()> {
        reporter.begin(FilePhase::Transferring, indexes.iter().map(|index| manifest.span(*index).1).sum());
        let mut waiting = indexes.into_iter();
        let mut in_flight = FuturesUnordered::new();
        loop {
            let free = self.pace.lock().unpoisoned().window.saturating_sub(in_flight.len());
            in_flight.extend(waiting.by_ref().take(free).map(&transfer));
            let Some(bytes) = in_flight.next().await else { return Ok(()) };
            reporter.advance(bytes?);
        }
    }

    /// Repeats a call with growing timeouts. Also returns the duration of the last one.
    pub(super) async fn repeat<'a, T>(
        &self,
        call: impl Fn(GridClient) -> BoxFuture<'a, Result<T>>,
    ) -> Result<(T, Duration)> {
        let mut retry = Retry::copy(MAX_OUTAGE.max(self.client.options.deadline));
        loop {
            let timeout = self.pace.lock().unpoisoned().timeout.min(retry.left());
            let started = Instant::now();
            let error = match call(self.client.with_timeouts(timeout, timeout)).await {
                Ok(done) => return Ok((done, started.elapsed())),
                Err(error) => error,
            };
            self.pace.lock().unpoisoned().back_off(started.elapsed());
            // The next call uses the new partitions.
            if error.is_misdirected() { retry.after(None).await? } else { retry.after_error(error).await? }
        }
    }

    pub(super) fn wrong_hash(&self) -> ClientError {
        self.damaged("its content does not have the hash in its manifest; put it again")
    }

    fn damaged(&self, problem: &str) -> ClientError {
        ClientError::DamagedFile(format!("the file {self} is damaged: {problem}"))
    }

    /// The low priority keeps the request out of batches, so that small reads do not wait for its large reply.
    async fn read(
        &self,
        client: GridClient,
        key: &ObjectKey,
        parameters: &'static [(&'static str, &'static str)],
        revision: Option<u64>,
    ) -> Result<Option<Found>> {
        let partition = client.partition(&self.collection, &key.object).await?;
        let mut call = client
            .call(client.options.keys.object(Plane::Data, &self.collection, partition, key), parameters);
        call.attachment = revision.map(|revision| revision.to_string().into());
        call.priority = Priority::Background;
        let target = Target { plane: Plane::Data, collection: &self.collection, partition, key };
        let collection = Some(self.collection.clone());
        let question = Question { call, collection, rid: None, changes: false, repeats: Repeats::Harmless };
        match client.ask_about(Some(target), &question).await {
            Err(error) if error.code() == Some(Code::NotFound) => Ok(None),
            reply => Found::read(reply?).map(Some),
        }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.collection, self.key)
    }
}

/// Returns the stored chunks, and the first of them, which has the revision of the object at the start of the list.
pub(super) async fn list_chunks(
    client: &GridClient,
    collection: &CollectionName,
    object: &ObjectId,
) -> Result<(BTreeSet<Sha256>, Option<Found>)> {
    let mut lister = client.list(Selected {
        collection: collection.clone(),
        pattern: chunk_pattern(object),
        partition: Some(client.meta(collection).await?.partition(object)),
        values: false,
        consistency: Consistency::Strongest,
        page: PAGE,
        find: None,
    });
    let mut stored = BTreeSet::new();
    let mut first = None;
    while let Some(page) = lister.next_page().await? {
        for listed in page.objects {
            stored.extend(chunk_hash(&listed.key));
            first.get_or_insert(listed.found);
        }
    }
    Ok((stored, first))
}
