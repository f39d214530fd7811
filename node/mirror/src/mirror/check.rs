//! Compares two collections, and writes nothing.

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::Partition;
use serde::Serialize;

use super::compare::{Comparison, Difference, Present, Reading, Wanted};
use super::options::Options;
use crate::end::End;
use crate::problem::{Problem, Side};
use crate::status::now_unix_ms;
use crate::subset::Subset;

/// Maximum number of keys that are named for each kind of difference.
const NAMED: u64 = 100;

/// The numbers of keys, by how the target differs.
#[derive(Debug, Default, Serialize)]
#[allow(missing_docs, reason = "the manual describes these names of the JSON output")]
pub struct Compared {
    pub equal: u64,
    pub different: u64,
    pub missing: u64,
    pub extra: u64,
    pub keys: Vec<Named>,
}

#[derive(Debug, Serialize)]
#[allow(missing_docs, reason = "the manual describes these names of the JSON output")]
pub struct Named {
    pub key: String,
    pub difference: &'static str,
}

/// Compares the source with the target.
///
/// # Errors
/// Fails if either collection cannot be read, or is replaced meanwhile.
pub async fn compare(
    source: &GridClient,
    target: &GridClient,
    options: &Options,
) -> Result<Compared, Problem> {
    let subset = Subset::new(&options.target, options.objects.as_deref());
    let mut source = End::find(Side::Source, source, &options.collection, &subset).await?;
    let target = End::find(Side::Target, target, &options.target, &subset).await?;
    source.adopt_terms(&target, options.keep_deleted).await?;
    target.check_is_not(&source)?;
    let mut compared = Compared::default();
    for partition in (0..source.partitions()).map(Partition) {
        let present = Present::of_partition(&source, &target, partition, Reading::Values);
        let mut comparison =
            Comparison::new(Wanted::open(&source, partition, &subset.pattern()).await?, present);
        while let Some((key, difference)) = comparison.next_difference().await? {
            let (count, name) = match difference {
                Difference::None => (&mut compared.equal, None),
                Difference::Content => (&mut compared.different, Some("different")),
                Difference::Missing => (&mut compared.missing, Some("missing")),
                Difference::Extra => (
                    &mut compared.extra,
                    (!options.keep_deleted && !source.terms.outlives_source(&key, now_unix_ms()))
                        .then_some("extra"),
                ),
            };
            *count += 1;
            let name = name.filter(|_| *count <= NAMED);
            compared.keys.extend(name.map(|difference| Named { key: key.to_string(), difference }));
        }
    }
    tokio::try_join!(source.check_identity(), target.check_identity())?;
    Ok(compared)
}
