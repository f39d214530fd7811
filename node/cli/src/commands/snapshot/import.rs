//! Writes the objects of a snapshot into a collection, each as a whole.

use std::collections::HashSet;

use futures_util::{StreamExt, TryStreamExt};
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use odgm_shard_server::state::{ObjectView, Record, Selection};
use odgm_transport::wire;

use crate::commands::import::objects::{Grouper, PIECE_KEYS, Piece};
use crate::commands::import::target::Target;
use crate::commands::progress::{self, Unit};
use crate::output::Failure;

/// Number of objects that are looked up concurrently.
const CONCURRENCY: usize = 32;
/// Number of objects and of bytes that are read ahead.
const BATCH_OBJECTS: usize = 1024;
const BATCH_BYTES: usize = 16 << 20;

/// What happens to an object that exists in the collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Keep,
    Replace,
}

/// Numbers of keys.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) written: u64,
    pub(super) existed: u64,
    pub(super) expired: u64,
    /// Those whose encoding was truncated to what zenoh carries, which is also what readers of the source
    /// received.
    pub(super) encodings_cut: u64,
    /// Those of absent objects that were written without the condition that they still are.
    pub(super) unconditional: u64,
}

/// What is left to do for a piece of an object.
enum Plan {
    Keep,
    /// Nothing: this many of its keys were written, and the others have expired.
    Created(u64),
    /// Write it after deleting these keys.
    Load(Vec<ObjectKey>),
    /// The same as for the previous piece.
    Continue,
}

pub(super) async fn copy(
    client: &GridClient,
    view: &ObjectView,
    collection: &CollectionName,
    existing: Existing,
) -> Result<Counts, Failure> {
    let target = Target::new(client, collection).await?;
    let mut loader = Loader::new(client, collection, CopyOptions::default()).await?;
    let selection = Selection::all();
    let bar = progress::bar("importing", view.counted(&selection).ok().flatten(), Unit::Items);
    let (mut rows, mut grouper, mut counts) =
        (view.list(&selection, None), Grouper::default(), Counts::default());
    let mut is_loading = false;
    loop {
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while pieces.len() < BATCH_OBJECTS && bytes < BATCH_BYTES {
            let Some(row) = rows.next() else {
                pieces.extend(grouper.finish());
                break;
            };
            let (key, Record { value, expires_unix_ms, .. }) =
                row.map_err(|error| Failure::Refused(error.to_string()))?;
            if value.encoding != Value::NONE_ENCODING
                && let Some(piece) =
                    grouper.push(Write { key, value: Some(value), expiry_ms: expires_unix_ms })
            {
                bytes += piece.bytes;
                pieces.push(piece);
            }
        }
        if pieces.is_empty() {
            counts.expired += grouper.expired();
            return Ok(counts);
        }
        let plans =
            futures_util::stream::iter(pieces.into_iter().enumerate()).map(async |(number, mut piece)| {
                let cut = cut_encodings(&mut piece);
                let plan = plan(&target, &piece, existing).await?;
                bar.inc(piece.writes.len() as u64);
                Ok::<_, ClientError>((number, piece, cut, plan))
            });
        let mut plans: Vec<_> = plans.buffer_unordered(CONCURRENCY).try_collect().await?;
        plans.sort_unstable_by_key(|(number, ..)| *number);
        for (_, piece, cut, plan) in plans {
            let keys = piece.writes.len() as u64;
            let stale = match plan {
                Plan::Load(stale) => Some(stale),
                Plan::Continue if is_loading => Some(Vec::new()),
                Plan::Keep | Plan::Continue => {
                    counts.existed += keys;
                    None
                }
                Plan::Created(written) => {
                    counts.add_written(written, cut.min(written));
                    counts.expired += keys - written;
                    None
                }
            };
            is_loading = stale.is_some();
            if let Some(stale) = stale {
                let deletes = stale.into_iter().map(|key| Write { key, value: None, expiry_ms: 0 });
                loader.write(deletes.chain(piece.writes)).await?;
                counts.add_written(keys, cut);
                counts.unconditional += if existing == Existing::Keep { keys } else { 0 };
            }
        }
        loader.flush().await?;
    }
}

impl Counts {
    fn add_written(&mut self, keys: u64, encodings_cut: u64) {
        self.written += keys;
        self.encodings_cut += encodings_cut;
    }
}

/// Returns the number of encodings that were too long.
fn cut_encodings(piece: &mut Piece) -> u64 {
    let mut cut = 0;
    for value in piece.writes.iter_mut().filter_map(|write| write.value.as_mut()) {
        let fitting = wire::fitting_encoding(value.encoding.clone());
        cut += u64::from(std::mem::replace(&mut value.encoding, fitting) != value.encoding);
    }
    cut
}

async fn plan(target: &Target<'_>, piece: &Piece, existing: Existing) -> Result<Plan, ClientError> {
    if piece.is_continuation {
        return Ok(Plan::Continue);
    }
    let object = &piece.writes[0].key.object;
    if existing == Existing::Keep {
        return Ok(match target.keys(object, 1).await?.is_empty() {
            false => Plan::Keep,
            true if target.can_create(piece) => {
                target.create(&piece.writes).await?.map_or(Plan::Keep, Plan::Created)
            }
            true => Plan::Load(Vec::new()),
        });
    }
    let mut stale = target.keys(object, PIECE_KEYS).await?;
    let (found, wanted) =
        (stale.len(), HashSet::<&ObjectKey>::from_iter(piece.writes.iter().map(|write| &write.key)));
    stale.retain(|key| !wanted.contains(key));
    // An own value can be deleted only with the whole object, which takes a transaction of its own.
    let is_too_large = piece.is_continued || found >= PIECE_KEYS || stale.len() + wanted.len() > PIECE_KEYS;
    if found > 0 && (is_too_large || stale.iter().any(|key| key.entry.is_none())) {
        stale = vec![ObjectKey { object: object.clone(), entry: None }];
    }
    Ok(Plan::Load(stale))
}
