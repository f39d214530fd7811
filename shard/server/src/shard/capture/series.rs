//! Finds the samples of a series that a get asks for, and reads no others.

use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::Direction;
use odgm_transport::KeyExpr;

use super::rmw;
use super::wanted::{Answering, Wanted};
use super::withdrawn::is_marked;
use crate::Result;
use crate::state::ObjectView;
use crate::state::series::{Sample, SampleReader, entries_of};

/// Maximum number of samples among which those of publishers that have exited are searched.
const SEARCHED_SAMPLES: usize = 100_000;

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
        let Some(answering) = wanted.answering(&key, &stored) else { continue };
        if wanted.newest.is_some() && !rmw::accumulates(&key) && is_withdrawn(view, wanted, &stored)? {
            continue;
        }
        let selection = entries_of(&stored.object)
            .within(NameRange::of_times(times.clone()))
            .thinned(wanted.thinning.clone());
        let reader = SampleReader { view, selection: &selection, after: None, check };
        let range = match wanted.newest {
            None => 0..u64::MAX,
            Some(count) if answering.is_empty() => reader.newest(count, wanted.now)?,
            Some(count) => start_of_others(reader, &answering, count)?..u64::MAX,
        };
        for sample in reader.read_decoding(range, wanted.capture.decoder(&stored))? {
            let sample = sample?;
            if !answering.has(&sample.record.value) && !send(key.clone(), sample) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn is_withdrawn(view: &ObjectView, wanted: &Wanted, key: &ObjectKey) -> Result<bool> {
    Ok(wanted.inbox.withdrawn.contains(key) || is_marked(view, key, wanted.now)?)
}

/// Returns the time from which there are `count` samples that no live publisher answers with.
fn start_of_others(reader: SampleReader<'_>, answering: &Answering, count: usize) -> Result<u64> {
    let newest = reader.scan(0..u64::MAX, Direction::Backward)?.take(SEARCHED_SAMPLES);
    let others = newest.filter(|sample| !sample.as_ref().is_ok_and(|it| answering.has(&it.record.value)));
    others.take(count).try_fold(u64::MAX, |_, sample| Ok(sample?.time))
}
