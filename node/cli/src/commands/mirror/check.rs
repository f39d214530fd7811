//! `odgm mirror --check`: compares two collections, and writes nothing.

use std::time::Instant;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::Partition;
use serde::Serialize;
use serde_json::json;

use super::compare::{Comparison, Difference, Present, Reading, Wanted};
use super::end::End;
use super::problem::{Problem, Side};
use super::subset::Subset;
use crate::commands::arguments::Mirror;
use crate::commands::progress::{self, Stream, counted};
use crate::output::{self, Failure, Format};

/// Maximum number of keys that are named for each kind of difference.
const NAMED: u64 = 100;

/// The numbers of keys, by how the target differs.
#[derive(Debug, Default, Serialize)]
pub(super) struct Compared {
    equal: u64,
    different: u64,
    missing: u64,
    extra: u64,
    keys: Vec<Named>,
}

#[derive(Debug, Serialize)]
struct Named {
    key: String,
    difference: &'static str,
}

pub(super) async fn compare(
    source: &GridClient,
    target: &GridClient,
    arguments: &Mirror,
) -> Result<Compared, Problem> {
    let subset = Subset::new(arguments.target_name(), arguments.objects.as_deref());
    let mut source = End::find(Side::Source, source, &arguments.collection, &subset).await?;
    let target = End::find(Side::Target, target, arguments.target_name(), &subset).await?;
    if arguments.keep_deleted {
        source.keep_deleted_in(&target).await?;
    }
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
                Difference::Extra => (&mut compared.extra, (!arguments.keep_deleted).then_some("extra")),
            };
            *count += 1;
            let name = name.filter(|_| *count <= NAMED);
            compared.keys.extend(name.map(|difference| Named { key: key.to_string(), difference }));
        }
    }
    tokio::try_join!(source.check_identity(), target.check_identity())?;
    Ok(compared)
}

impl Compared {
    /// Prints the result, and fails if the collections differ.
    pub(super) fn report(&self, format: Format, started: Instant, arguments: &Mirror) -> Result<(), Failure> {
        for Named { key, difference } in self.keys.iter().filter(|_| format == Format::Text) {
            output::line(format!("{difference:9} {key}"))?;
        }
        let Compared { equal, different, missing, extra, .. } = *self;
        let text = format!(
            "compared {} with {} in {}: {} equal, {different} different, {missing} missing there and {extra} extra",
            arguments.collection,
            arguments.target_name(),
            arguments.to,
            counted(equal, "key")
        );
        progress::summary(format, Stream::Stdout, started, &text, json!(self))?;
        if self.keys.is_empty() { Ok(()) } else { Err(Failure::Refused("the collections differ".to_owned())) }
    }
}
