//! Finds the samples of a series that a get asks for, and reads no others.

use std::collections::HashSet;

use odgm_shard_protocol::model::file::{FILE_ENCODING, UPLOAD_ENCODING};
use odgm_shard_protocol::model::{NameRange, Record};
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::Direction;
use odgm_transport::KeyExpr;

use super::rmw::{self, Attachment};
use super::wanted::{Answering, Wanted};
use super::withdrawn::is_marked;
use crate::Result;
use crate::state::ObjectView;
use crate::state::series::{Sample, SampleReader, Samples, entries_of};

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
        if wanted.newest.is_some()
            && wanted.at.is_none()
            && !rmw::accumulates(&key)
            && is_withdrawn(view, wanted, &stored)?
        {
            continue;
        }
        let selection = entries_of(&stored.object)
            .within(NameRange::of_times(times.clone()))
            .thinned(wanted.thinning.clone());
        let reader = SampleReader { view, selection: &selection, after: None, check };
        let samples: Samples<'_> = match wanted.newest {
            Some(count) if wanted.is_for_subscriber && rmw::accumulates(&key) => {
                Box::new(of_exited_publishers(reader, &answering, count)?.into_iter().map(Ok))
            }
            newest => {
                let range = newest.map_or(Ok(0..u64::MAX), |count| reader.newest(count, wanted.now))?;
                reader.read_decoding(range, wanted.capture.decoder(&stored))?
            }
        };
        let mut samples = samples.peekable();
        let lacks_value = wanted.window.is_none() && !wanted.is_for_subscriber && samples.peek().is_none();
        let own = if lacks_value { own_value(view, &stored)? } else { None };
        for sample in samples.chain(own.filter(|it| wanted.capture.would_keep(it.time, wanted.now)).map(Ok)) {
            if !send(key.clone(), sample?) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns what a put has stored before cluster format 8, unless the object is a lock or a file.
fn own_value(view: &ObjectView, key: &ObjectKey) -> Result<Option<Sample>> {
    if view.head(&key.object)?.is_none_or(|head| head.is_lock) {
        return Ok(None);
    }
    let is_file =
        |record: &Record| [FILE_ENCODING, UPLOAD_ENCODING].contains(&record.value.encoding.as_str());
    Ok(view.get(key)?.filter(|record| !is_file(record)).map(|record| Sample {
        time: record.time,
        key: key.clone(),
        record,
    }))
}

fn is_withdrawn(view: &ObjectView, wanted: &Wanted, key: &ObjectKey) -> Result<bool> {
    Ok(wanted.inbox.withdrawn.contains(key) || is_marked(view, key, wanted.now)?)
}

/// Returns `count` samples that no live publisher answers with, oldest first. The last of each publisher take precedence,
/// so that a busy one does not hide the others.
fn of_exited_publishers(
    reader: SampleReader<'_>,
    answering: &Answering,
    count: usize,
) -> Result<Vec<Sample>> {
    let mut publishers = HashSet::new();
    let (mut last, mut earlier) = (Vec::new(), Vec::new());
    for sample in reader.scan(0..u64::MAX, Direction::Backward)?.take(SEARCHED_SAMPLES) {
        let sample = sample?;
        if last.len() == count {
            break;
        } else if answering.has(&sample.record.value) {
            continue;
        }
        let is_last = Attachment::of(&sample.record.value).is_none_or(|it| publishers.insert(it.gid));
        if is_last {
            last.push(sample)
        } else {
            earlier.push(sample)
        }
        earlier.truncate(count - last.len());
    }
    last.append(&mut earlier);
    last.sort_by_key(|sample| sample.time);
    Ok(last)
}
