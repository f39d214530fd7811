//! The keys of a subset that the target has rejected, and when they are tried again. Sends nothing and reads no clock.
//!
//! A retry sends the value that the source has then. Samples are rejected in runs, by a clock or a quota, so one item
//! stands for a sample and all later ones of its series.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_client::copy::{Rejected, Write};
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_protocol::protocol::{Code, Refusal};

use crate::status::{Extent, Unsent};

/// Maximum number of items of a partition. With more, the mirror waits for the target.
const MAX_ITEMS: usize = 1000;
/// The delay of the first retry, which then doubles, and its maximum.
const DELAYS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(900));
/// The longest delay of an early sample, because the clock of the target may be corrected.
const MAX_EARLY_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Postponed {
    items: BTreeMap<ObjectKey, Item>,
    /// The first postponed sample of each series.
    series: BTreeMap<ObjectId, ObjectKey>,
}

#[derive(Debug, Clone)]
pub(super) struct Item {
    pub(super) extent: Extent,
    /// `None` if an earlier attempt has postponed it.
    refusal: Option<Refusal>,
    /// The number of earlier failures in a row.
    repeats: u32,
    due_ms: u64,
}

impl Postponed {
    /// All items are due at once.
    pub(super) fn load(stored: &[Unsent]) -> Self {
        let mut postponed = Postponed::default();
        for (key, extent) in stored.iter().filter_map(|it| Some((it.key.parse().ok()?, it.extent))) {
            postponed.insert(key, Item { extent, refusal: None, repeats: 0, due_ms: 0 });
        }
        postponed
    }

    pub(super) fn stored(&self) -> Vec<Unsent> {
        self.items.iter().map(|(key, item)| Unsent { key: key.to_string(), extent: item.extent }).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns whether to send a write now. If so, it replaces a postponed one of its key.
    pub(super) fn admit(&mut self, write: &Write) -> bool {
        let first = self.series.get(&write.key.object);
        if first.is_some_and(|first| *first <= write.key && time_of(&write.key).is_some()) {
            return write.value.is_none();
        }
        self.items.remove(&write.key);
        true
    }

    /// Returns the refusal if no further item fits.
    pub(super) fn add(
        &mut self,
        Rejected { key, is_delete, refusal, early }: Rejected,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let is_run =
            time_of(&key).is_some() && !is_delete && (early.is_some() || refusal.code == Code::Quota);
        let extent = match (is_run, is_delete) {
            (true, _) => Extent::Samples,
            (_, true) => Extent::Delete,
            _ => Extent::Value,
        };
        let first = self.series.get(&key.object).filter(|_| time_of(&key).is_some());
        if first.is_some_and(|first| *first <= key) {
            return Ok(());
        } else if self.items.len() >= MAX_ITEMS && !(is_run && first.is_some()) {
            return Err(refusal);
        }
        let delay = early.unwrap_or_default().clamp(DELAYS.0, MAX_EARLY_DELAY);
        self.insert(key, Item { extent, refusal: Some(refusal), repeats: 0, due_ms: now_ms + millis(delay) });
        Ok(())
    }

    fn insert(&mut self, key: ObjectKey, item: Item) {
        if item.extent == Extent::Samples
            && let Some(later) = self.series.insert(key.object.clone(), key.clone())
        {
            self.items.remove(&later);
        }
        self.items.insert(key, item);
    }

    /// Returns whether samples of an object are postponed.
    pub(super) fn has_samples_of(&self, object: &ObjectId) -> bool {
        self.series.contains_key(object)
    }

    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.items.values().map(|item| item.due_ms).min()
    }

    /// Removes an item that is due. Call [`Postponed::retried`] after its retry.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<(ObjectKey, Item)> {
        let (key, item) = self.items.extract_if(.., |_, item| item.due_ms <= now_ms).next()?;
        if item.extent == Extent::Samples {
            self.series.remove(&key.object);
        }
        Some((key, item))
    }

    /// Lengthens the delay of a key that was refused again.
    pub(super) fn retried(&mut self, key: &ObjectKey, earlier: &Item, now_ms: u64) {
        let is_refused =
            |item: &&mut Item| item.refusal.as_ref().is_some_and(|it| it.code != Code::InvalidParameter);
        if let Some(item) = self.items.get_mut(key).filter(is_refused) {
            item.repeats = earlier.repeats.saturating_add(1);
            item.due_ms =
                now_ms + millis(DELAYS.0.saturating_mul(2_u32.saturating_pow(item.repeats)).min(DELAYS.1));
        }
    }

    /// Returns the first refusal, with its key in the message.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        let (key, mut refusal) =
            self.items.iter().find_map(|(key, item)| Some((key, item.refusal.clone()?)))?;
        refusal.message = format!("{key} is not mirrored yet: {}", refusal.message);
        Some(refusal)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use odgm_shard_protocol::model::series::name;
    use odgm_shard_protocol::object::Value;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn sample(series: u64, time: u64) -> ObjectKey {
        ObjectKey {
            object: format!("s{series}").parse::<ObjectKey>().unwrap().object,
            entry: Some(name(time)),
        }
    }

    #[test]
    fn every_sample_arrives_once_the_target_accepts_it_whatever_the_clock_of_the_source_does() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut source, mut target) = (BTreeSet::new(), BTreeSet::new());
            let (mut postponed, mut ahead) = (Postponed::default(), 0);
            for second in 1..2000 {
                let mut send = |postponed: &mut Postponed, key: &ObjectKey| {
                    if !postponed.admit(&Write {
                        key: key.clone(),
                        value: Some(Value::default()),
                        expiry_ms: 0,
                    }) {
                        return;
                    }
                    let Some(early) = time_of(key).unwrap().checked_sub(second).map(Duration::from_secs)
                    else {
                        target.insert(key.clone());
                        return;
                    };
                    let rejected = Rejected {
                        key: key.clone(),
                        is_delete: false,
                        refusal: Refusal::parameter(""),
                        early: Some(early),
                    };
                    postponed.add(rejected, second * 1000).unwrap();
                };
                match random.random_range(0..20) {
                    _ if second > 300 => {}
                    0 => ahead = random.random_range(0..4) * 100,
                    1 => postponed = Postponed::load(&postponed.stored()),
                    _ => {
                        let key = sample(random.random_range(0..3), second + ahead - 1);
                        send(&mut postponed, &key);
                        source.insert(key);
                    }
                }
                while let Some((first, item)) = postponed.take_due(second * 1000) {
                    source
                        .range(&first..)
                        .filter(|key| key.object == first.object)
                        .for_each(|key| send(&mut postponed, key));
                    postponed.retried(&first, &item, second * 1000);
                }
                assert!(postponed.stored().len() <= 3, "seed {seed}");
            }
            assert!(postponed.is_empty() && source == target, "seed {seed}");
        }
    }
}
