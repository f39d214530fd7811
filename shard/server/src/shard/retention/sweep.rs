//! Finds the samples to remove. They sort by time within their object, so the search reads the oldest of each.

use std::collections::BinaryHeap;

use odgm_shard_protocol::model::series::{Mark, name, time_of};
use odgm_shard_protocol::object::ObjectKey;

use super::{Retention, SampleClock, is_unset};
use crate::Result;
use crate::ntp::{ntp64_ms, unix_ms};
use crate::state::series::{Sample, SampleReader, entries_of};
use crate::state::{Due, ObjectView, Upkeep};

/// Maximum number of rows that one page reads, and of samples in one command.
pub(in crate::shard) const PAGE_SAMPLES: usize = 500;
/// Maximum number of samples that one search for the oldest returns.
const MAX_OLDEST: usize = 1 << 16;
/// A full partition frees one part in this number of its share, so that it need not search for each new sample.
const FREED_PART: u64 = 32;
/// Samples that keep their deadlines are skipped in steps of the retention divided by this number.
const SKIPPED_PART: u64 = 64;
/// A sample with less time left expires by its own deadline instead of being rewritten.
const MIN_EXTENSION_MS: u64 = 1000;
/// Bytes of values that one command rewrites.
const REWRITTEN_BYTES: usize = 4 << 20;

/// One pass over all objects, in search of expired samples.
#[derive(Debug)]
pub(in crate::shard) struct Sweep {
    /// The id and the time at which the pass continues.
    position: Option<(String, u64)>,
    /// The earliest expiry that the pass has seen. Another pass finds nothing before that, unless samples are added.
    pub(in crate::shard) next_unix_ms: u64,
}

impl Default for Sweep {
    fn default() -> Self {
        Sweep { position: Some((String::new(), 0)), next_unix_ms: u64::MAX }
    }
}

impl Sweep {
    pub(in crate::shard) fn is_complete(&self) -> bool {
        self.position.is_none()
    }

    /// Returns the next expired samples, possibly none. After an error, start a new pass.
    pub(in crate::shard) fn next_page(
        &mut self,
        view: &ObjectView,
        rule: &Retention,
        clock: &SampleClock,
    ) -> Result<Vec<ObjectKey>> {
        let mut expired = Vec::new();
        let Some((first, from)) = self.position.take() else { return Ok(expired) };
        let mut reads = 0..PAGE_SAMPLES;
        for object in view.ids_from(&first) {
            let own = ObjectKey { object: object?, entry: None };
            if reads.next().is_none() {
                self.position = Some((own.object.to_string(), 0));
                break;
            }
            let Some(period_ms) = rule.period_ms(&own) else { continue };
            let selection = entries_of(&own.object).without_payloads();
            let reader = SampleReader::new(view, &selection);
            let start = if own.object.as_str() == first { from } else { 0 };
            let mut samples = reader.read(start..u64::MAX)?;
            while let Some(sample) = samples.next().transpose()? {
                if reads.next().is_none() {
                    self.position = Some((own.object.to_string(), sample.time));
                    return Ok(expired);
                }
                let deadline = clock.taken_ms(&sample).saturating_add(period_ms);
                // Only its own deadline removes it.
                if deadline <= clock.now_ms()
                    && rule.keeps_deadline(&sample.key, sample.record.expires_unix_ms)
                {
                    samples = reader.read(
                        sample.time.saturating_add(ntp64_ms(period_ms / SKIPPED_PART).max(1))..u64::MAX,
                    )?;
                    continue;
                }
                self.next_unix_ms = self.next_unix_ms.min(deadline);
                if deadline <= clock.now_ms() {
                    expired.push(sample.key);
                } else if !is_unset(sample.time) {
                    // The later samples of the same clock are younger, but those of another clock may follow. The times
                    // of an unset clock repeat with each boot, so none of them is skipped.
                    samples = reader.read(sample.time.saturating_add(ntp64_ms(period_ms))..u64::MAX)?;
                }
            }
        }
        Ok(expired)
    }
}

/// Returns the oldest samples of a partition that exceeds its share of bytes, oldest first.
pub(in crate::shard) fn oldest(view: &ObjectView, rule: &Retention, share: u64) -> Result<Vec<ObjectKey>> {
    let used = view.usage()?.bytes;
    // The entries of a deleted object still count.
    if used <= share || view.has_deletions() {
        return Ok(Vec::new());
    }
    let wanted = used - share + share / FREED_PART;
    let mut chosen = BinaryHeap::new();
    let mut freed = 0_u64;
    // The time from which samples are known to stay.
    let mut stop = u64::MAX;
    for object in view.ids_from("") {
        let own = ObjectKey { object: object?, entry: None };
        if rule.period_ms(&own).is_none() {
            continue;
        }
        let selection = entries_of(&own.object).without_payloads();
        for sample in SampleReader::new(view, &selection).read(0..stop)? {
            let Sample { time, key, record } = sample?;
            if time >= stop {
                break;
            }
            let bytes = view.key_bytes(&key, &record)?;
            chosen.push((time, own.object.clone(), bytes));
            freed += bytes;
            while let Some(&(newest, _, bytes)) = chosen.peek()
                && (freed - bytes >= wanted || chosen.len() > MAX_OLDEST)
            {
                chosen.pop();
                freed -= bytes;
                stop = newest;
            }
        }
    }
    let chosen = chosen.into_sorted_vec().into_iter();
    Ok(chosen.map(|(time, object, _)| ObjectKey { object, entry: Some(name(time)) }).collect())
}

/// Takes the samples that the series still keeps out of `due`, and returns the commands that remove their deadlines.
/// Samples have those from before cluster format 7, or from a time when the collection did not capture their keys.
pub(in crate::shard) fn spare(
    view: &ObjectView,
    rule: &Retention,
    clock: &SampleClock,
    due: &mut Vec<Due>,
) -> Result<Vec<Upkeep>> {
    let mut marks = Vec::new();
    let mut largest = 1_usize;
    for candidate in std::mem::take(due) {
        if let Some((time, period_ms)) = time_of(&candidate.key).zip(rule.period_ms(&candidate.key))
            && let Some(record) = view.get(&candidate.key)?
        {
            let sample = Sample { time, key: candidate.key.clone(), record };
            let taken_ms = clock.taken_ms(&sample);
            if taken_ms.saturating_add(period_ms) > clock.now_ms() + MIN_EXTENSION_MS {
                largest = largest.max(sample.record.value.size());
                // The new commit time hides the steps since the last one.
                marks.push((
                    sample.key,
                    Mark::Kept { ahead_ms: taken_ms.saturating_sub(unix_ms(time)) }.encode(),
                ));
                continue;
            }
        }
        due.push(candidate);
    }
    Ok(marks
        .chunks(REWRITTEN_BYTES.div_ceil(largest))
        .map(|marks| Upkeep::KeepSamples(marks.to_vec()))
        .collect())
}
