//! Keeps `--id-from-row` from replacing the rows of another file, which have the same numbers.
//!
//! An object that equals its row is no conflict, so an import can be repeated. The check is not atomic with the
//! writes, so the first new row is written on the condition that it is absent. That stops most concurrent imports,
//! and a second check after the writes reports the others.

use indicatif::ProgressBar;
use odgm_shard_client::copy::Write;
use odgm_shard_client::{ClientError, Found, GridClient, Listed};
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Code, Plane};
use xxhash_rust::xxh3::xxh3_64;

use super::record::Problem;
use super::source::Source;
use super::target::Target;
use crate::output::{self, Failure};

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

    /// Fails if an object has the id of a row, but another value.
    pub(super) async fn check<'a>(
        self,
        client: &'a GridClient,
        collection: &'a CollectionName,
    ) -> Result<NewRows<'a>, Failure> {
        let refuse = |cause: &str| Failure::Refused(format!("{cause}. Nothing was imported"));
        let mut is_new = vec![true; self.hashes.len()];
        let differs = |row: usize, found: &Found| {
            is_new[row] = false;
            self.hashes[row] != xxh3_64(&found.value)
        };
        match self.find(client, collection, differs).await {
            Err(error) if error.code() == Some(Code::Forbidden) => Err(refuse(&format!(
                "--id-from-row needs the read permission on {collection} to check for existing rows; \
                 --overwrite skips the check"
            ))),
            found => {
                found?.map_or(Ok(()), |key| Err(refuse(&conflict(collection, &key, "has another value"))))
            }
        }?;
        let target = Target::new(client, collection).await?;
        // A role for only some objects could write the first row, but not the others.
        let partition = client.options().keys.partition(Plane::Command, collection, Partition(0));
        let may_import = client.may_query(&partition).await;
        let first = is_new.iter().position(|is_new| *is_new).filter(|_| target.has_conditions && may_import);
        Ok(NewRows { rows: self, is_new, first, target })
    }

    /// Returns the first stored object that has the id of a row and meets a condition.
    async fn find(
        &self,
        client: &GridClient,
        collection: &CollectionName,
        mut is_wanted: impl FnMut(usize, &Found) -> bool,
    ) -> Result<Option<ObjectKey>, ClientError> {
        let pattern = if self.prefix.is_empty() { "*".to_owned() } else { format!("{}$*", self.prefix) };
        let mut lister = client.collection(collection.as_str())?.list(&pattern);
        while let Some(page) = lister.next_page().await? {
            for Listed { key, found } in page.objects {
                if self.row_of(&key).is_some_and(|row| is_wanted(row, &found)) {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }

    /// Returns the index of the row that has the id of an object.
    fn row_of(&self, key: &ObjectKey) -> Option<usize> {
        let digits =
            key.object.as_str().strip_prefix(&self.prefix).filter(|it| !it.starts_with(['0', '+']))?;
        Some(digits.parse::<usize>().ok()? - 1).filter(|row| *row < self.hashes.len())
    }
}

/// The rows that were not stored before the import.
pub(super) struct NewRows<'a> {
    rows: Numbered,
    is_new: Vec<bool>,
    /// The row to write conditionally.
    first: Option<usize>,
    target: Target<'a>,
}

impl NewRows<'_> {
    /// If the first row is among the writes, removes and creates it. Fails if it exists by now.
    pub(super) async fn reserve(&self, writes: &mut Vec<Write>) -> Result<(), Failure> {
        let index =
            self.first.and_then(|row| writes.iter().position(|it| self.rows.row_of(&it.key) == Some(row)));
        let Some(write) = index.map(|index| writes.remove(index)) else { return Ok(()) };
        match self.target.create(std::slice::from_ref(&write)).await? {
            Some(_) => Ok(()),
            None => Err(Failure::Refused(conflict(
                self.target.collection,
                &write.key,
                "another client has just created",
            ))),
        }
    }

    /// Warns if another client has written one of the rows since the check.
    pub(super) async fn verify(&self) {
        let Target { client, collection, has_conditions } = self.target;
        let is_rewritten = |row: usize, found: &Found| {
            self.is_new[row]
                && ((has_conditions && found.version > 1) || self.rows.hashes[row] != xxh3_64(&found.value))
        };
        match self.rows.find(client, collection, is_rewritten).await {
            Ok(None) => {}
            Ok(Some(key)) => output::say(&format!(
                "warning: another client wrote {collection}/{key} during the import; if that was an import too, each may \
                 have replaced rows of the other, so repeat both with an unused --id-prefix each"
            )),
            Err(error) => output::say(&format!("warning: failed to check for a concurrent import: {error}")),
        }
    }
}

fn conflict(collection: &CollectionName, key: &ObjectKey, state: &str) -> String {
    format!(
        "--id-from-row would replace {collection}/{key}, which {state}; pass an unused \
         --id-prefix to add the rows, or --overwrite to replace the objects"
    )
}

fn hash(write: &Write) -> u64 {
    write.value.as_ref().map_or(0, |value| xxh3_64(&value.payload))
}
