//! Finds the samples of a series that a get asks for, and reads no others.

use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::ObjectKey;
use odgm_transport::KeyExpr;

use super::wanted::Wanted;
use crate::Result;
use crate::state::ObjectView;
use crate::state::series::{Sample, SampleReader, entries_of};

/// Passes the samples to `send`, key by key and oldest first, until it returns `false` or `check` fails.
pub(super) fn read(
    view: &ObjectView,
    wanted: &Wanted,
    check: &(dyn Fn() -> Result<()> + Sync),
    send: &mut dyn FnMut(KeyExpr<'static>, Sample) -> bool,
) -> Result<()> {
    let head = wanted.capture.selection(&wanted.keys).object_head().unwrap_or_default().to_owned();
    let times = wanted.window.map_or(0..u64::MAX, |window| window.times());
    for object in view.ids_from(&head) {
        let stored = ObjectKey { object: check().and(object)?, entry: None };
        if !stored.object.as_str().starts_with(&head) {
            break;
        }
        let Some(key) = wanted.capture.original_key(&stored).filter(|key| wanted.includes(key)) else {
            continue;
        };
        let selection = entries_of(&stored.object)
            .within(NameRange::of_times(times.clone()))
            .thinned(wanted.thinning.clone());
        let reader = SampleReader { view, selection: &selection, after: None, check };
        let range = wanted.newest.map_or(Ok(0..u64::MAX), |count| reader.newest(count, wanted.now))?;
        for sample in reader.read_decoding(range, wanted.capture.decoder(&stored))? {
            if !send(key.clone(), sample?) {
                return Ok(());
            }
        }
    }
    Ok(())
}
