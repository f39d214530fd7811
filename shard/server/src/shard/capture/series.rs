//! Finds the samples of a series that a get asks for, and reads no others.

use odgm_shard_protocol::model::{NameRange, Record, Selection};
use odgm_transport::KeyExpr;

use super::wanted::Wanted;
use crate::Result;
use crate::state::ObjectView;

/// Passes the samples to `send`, key by key and oldest first, until it returns `false` or `check` fails.
pub(super) fn read(
    view: &ObjectView,
    wanted: &Wanted,
    check: &(dyn Fn() -> Result<()> + Sync),
    send: &mut dyn FnMut(KeyExpr<'static>, Record) -> bool,
) -> Result<()> {
    let head = wanted.capture.selection(&wanted.keys).object_head().unwrap_or_default().to_owned();
    let objects = Selection::new([vec![format!("{head}$*").as_str()]]);
    let times = wanted.window.map_or(0..u64::MAX, |window| window.times());
    for row in view.list(&objects, None) {
        let (stored, _) = check().and(row)?;
        let Some(key) = wanted.capture.original_key(&stored).filter(|key| wanted.includes(key)) else {
            continue;
        };
        let start = wanted.newest.map_or(Ok(0), |count| view.start_of_newest(&stored.object, count))?;
        let range = NameRange::of_times(times.start.max(start)..times.end);
        let samples = Selection::new([vec![stored.object.as_str(), "*"]])
            .within(range)
            .thinned(wanted.thinning.clone());
        for sample in view.samples(&samples, None, check) {
            if !send(key.clone(), sample?.1) {
                return Ok(());
            }
        }
    }
    Ok(())
}
