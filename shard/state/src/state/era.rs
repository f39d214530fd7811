//! Tells the keys that a restore, a recovery or a promotion has left from those that were written since.

use bytes::Bytes;
use odgm_storage::data::Keyspace;

use super::layout;
use super::overlay::Overlay;
use super::view::ObjectView;
use crate::Result;

/// The row of `Index` with the current era, and the last commit time before it.
const ERA_ROW: Bytes = Bytes::from_static(b"e");

pub(super) fn begin(overlay: &mut Overlay<'_>, era: u64, commit_time: u64) -> Result<()> {
    if start_of(era, overlay.index_row(&ERA_ROW)?)?.is_none() {
        overlay.set_index_row(ERA_ROW, Some(layout::encode_record(&(era, commit_time))));
    }
    Ok(())
}

impl ObjectView {
    /// Returns the commit time up to which keys are from before an era. It begins with the first write.
    pub fn inherited_until(&self, era: u64) -> Result<u64> {
        Ok(start_of(era, self.healthy()?.get(Keyspace::Index, &ERA_ROW)?)?.unwrap_or(u64::MAX))
    }
}

fn start_of(era: u64, row: Option<Bytes>) -> Result<Option<u64>> {
    let stored = row.map(|row| layout::decode_record::<(u64, u64)>("era", &row)).transpose()?;
    Ok(stored.filter(|(current, _)| *current == era).map(|(_, start)| start))
}
