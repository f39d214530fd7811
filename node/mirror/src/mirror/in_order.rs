//! Writes a sorted comparison, and reads the values again that did not fit into memory.

use futures_util::future::try_join_all;
use odgm_shard_client::copy::{Held, Write};
use odgm_shard_client::{Consistency, Listed};

use super::files;
use super::writer::Writer;
use crate::end::End;
use crate::problem::{At, Problem, Side};
use crate::status::Status;

/// The most values, and about the most bytes, that are read at once.
const READS: usize = 256;
const READ_BYTES: usize = 4 << 20;

pub(super) async fn write(
    writer: &mut Writer<'_>,
    source: &End,
    held: Vec<Held>,
    status: &Status,
) -> Result<(), Problem> {
    let mut held = held.into_iter().peekable();
    while held.peek().is_some() {
        let (mut reads, mut bytes) = (0, 0);
        let mut fits = |next: &Held| {
            let fits = reads < READS && bytes < READ_BYTES;
            (reads, bytes) = next.omitted.map_or((reads, bytes), |size| (reads + 1, bytes + size));
            fits
        };
        let mut writes = Vec::new();
        while let Some(next) = held.next_if(&mut fits) {
            writes.push(next);
        }
        let omitted = writes.iter().filter(|it| it.omitted.is_some());
        let mut values = try_join_all(omitted.map(|it| read(source, &it.write))).await?.into_iter();
        let complete = |it: Held| if it.omitted.is_some() { values.next().flatten() } else { Some(it.write) };
        let writes: Vec<Write> = writes.into_iter().filter_map(complete).collect();
        status.count_writes(&writes);
        files::write(writer, source, writes).await?;
    }
    Ok(())
}

/// Returns the present value. If it has changed or is gone, that change follows the copy.
async fn read(source: &End, Write { key, .. }: &Write) -> Result<Option<Write>, Problem> {
    let found = source.client.find(&source.name, key, Consistency::Strongest).await.at(Side::Source)?;
    Ok(found.map(|mut found| {
        found.expires_unix_ms = source.terms.deadline(key, found.expires_unix_ms).unwrap_or(0);
        Listed { key: key.clone(), found }.into()
    }))
}
