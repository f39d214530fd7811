//! Keeps `--id-from-row` from replacing the rows of another file, which have the same numbers.
//!
//! An object that equals its row is no conflict, so an import can be repeated. The check is not atomic with the writes.

use indicatif::ProgressBar;
use odgm_shard_client::GridClient;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::Code;
use xxhash_rust::xxh3::xxh3_64;

use super::record::Problem;
use super::source::Source;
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

    /// Fails if an object has the id of a row, but another value.
    pub(super) async fn check(
        &self,
        client: &GridClient,
        collection: &CollectionName,
    ) -> Result<(), Failure> {
        let refuse = |cause: &str| Failure::Refused(format!("{cause}. Nothing was imported"));
        let pattern = if self.prefix.is_empty() { "*".to_owned() } else { format!("{}$*", self.prefix) };
        let mut lister = client.collection(collection.as_str())?.list(&pattern);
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
            let Some(page) = page else { return Ok(()) };
            if let Some(stored) = page.objects.into_iter().map(Write::from).find(|it| self.replaces(it)) {
                return Err(refuse(&format!(
                    "--id-from-row would replace {collection}/{}, which has another value; pass an unused \
                     --id-prefix to add the rows, or --overwrite to replace the objects",
                    stored.key
                )));
            }
        }
    }

    fn replaces(&self, stored: &Write) -> bool {
        let digits = stored.key.object.as_str().strip_prefix(&self.prefix);
        let number = digits.filter(|it| !it.starts_with(['0', '+'])).and_then(|it| it.parse::<usize>().ok());
        number.and_then(|number| self.hashes.get(number - 1)).is_some_and(|row| *row != hash(stored))
    }
}

fn hash(write: &Write) -> u64 {
    write.value.as_ref().map_or(0, |value| xxh3_64(&value.payload))
}
