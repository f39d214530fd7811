//! Keeps `--id-from-row` from replacing the rows of another file, which have the same numbers.
//!
//! An object that equals its row is no conflict, so an import can be repeated. The check is not atomic with the
//! writes, so the first new row is written on the condition that it is absent. Of two concurrent imports, one succeeds.

use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_client::{Consistency, GridClient};
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use xxhash_rust::xxh3::xxh3_64;

use super::record::Problem;
use super::source::Source;
use super::target::Target;
use crate::output::Failure;

/// The hash of each row's value, in the order of the file.
pub(super) struct Numbered {
    prefix: String,
    hashes: Vec<u64>,
}

impl Numbered {
    /// Reads a checked source. Blocks.
    pub(super) fn read(source: &mut Source, prefix: String) -> Result<Self, Problem> {
        let mut hashes = Vec::new();
        source.read(&ProgressBar::hidden(), &mut |_, write| {
            hashes.push(hash(&write));
            Ok(())
        })?;
        Ok(Numbered { prefix, hashes })
    }

    /// Fails if an object has the id of a row, but another value. Otherwise returns the first new row, if the collection
    /// has conditions.
    pub(super) async fn check<'a>(
        self,
        client: &'a GridClient,
        collection: &'a CollectionName,
    ) -> Result<Option<Reservation<'a>>, Failure> {
        let refuse = |cause: &str| Failure::Refused(format!("{cause}. Nothing was imported"));
        let pattern = if self.prefix.is_empty() { "*".to_owned() } else { format!("{}$*", self.prefix) };
        let mut lister = client.collection(collection.as_str())?.list(&pattern);
        let mut is_stored = vec![false; self.hashes.len()];
        loop {
            let page = match lister.next_page().await {
                Err(error) if error.code() == Some(Code::Forbidden) => {
                    return Err(refuse(
                        "--id-from-row needs the read permission to check that the ids are unused; \
                         --overwrite skips the check",
                    ));
                }
                page => page?,
            };
            let Some(page) = page else { break };
            for stored in page.objects.into_iter().map(Write::from) {
                let Some(row) = self.row_of(&stored) else { continue };
                if self.hashes[row] != hash(&stored) {
                    return Err(refuse(&conflict(collection, &stored)));
                }
                is_stored[row] = true;
            }
        }
        let (target, row) =
            (Target::new(client, collection).await?, is_stored.iter().position(|is_stored| !is_stored));
        Ok(row.filter(|_| target.has_conditions).map(|row| Reservation { rows: self, row, target }))
    }

    /// Returns the index of the row that has the id of an object.
    fn row_of(&self, write: &Write) -> Option<usize> {
        let digits =
            write.key.object.as_str().strip_prefix(&self.prefix).filter(|it| !it.starts_with(['0', '+']))?;
        Some(digits.parse::<usize>().ok()? - 1).filter(|row| *row < self.hashes.len())
    }
}

/// The first row that is not stored yet.
pub(super) struct Reservation<'a> {
    rows: Numbered,
    row: usize,
    target: Target<'a>,
}

impl Reservation<'_> {
    /// If the row is among the writes, removes and creates it. Fails if it has another value by now.
    pub(super) async fn take_from(&self, writes: &mut Vec<Write>) -> Result<(), Failure> {
        let Some(index) = writes.iter().position(|it| self.rows.row_of(it) == Some(self.row)) else {
            return Ok(());
        };
        let (write, Target { client, collection, .. }) = (writes.remove(index), &self.target);
        if self.target.create(std::slice::from_ref(&write)).await?.is_some() {
            return Ok(());
        }
        let stored = Box::pin(client.find(collection, &write.key, Consistency::Strongest)).await?;
        match stored.is_some_and(|stored| xxh3_64(&stored.value) == self.rows.hashes[self.row]) {
            true => Ok(()),
            false => Err(Failure::Refused(conflict(collection, &write))),
        }
    }
}

fn conflict(collection: &CollectionName, write: &Write) -> String {
    format!(
        "--id-from-row would replace {collection}/{}, which has another value; pass an unused \
         --id-prefix to add the rows, or --overwrite to replace the objects",
        write.key
    )
}

fn hash(write: &Write) -> u64 {
    write.value.as_ref().map_or(0, |value| xxh3_64(&value.payload))
}
