//! The counts and the digest of a set of keys, by which a backup is compared with a collection.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::bulk::Write;
use crate::object::ObjectId;

/// The counts and the digest of a set of keys. The tallies of partitions add up to that of their collection,
/// however it is partitioned.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tally {
    /// The number of objects.
    pub objects: u64,
    /// The number of keys.
    pub keys: u64,
    /// Bytes of payloads.
    pub bytes: u64,
    /// The number of keys that never expire, neither by themselves nor with their object.
    pub permanent_keys: u64,
    /// The sum of the hashes of those keys. The others may expire at any time, so they cannot be compared.
    #[serde(with = "hexadecimal")]
    pub digest: u128,
    /// The last object, and whether its own value expires.
    #[serde(skip)]
    last: Option<(ObjectId, bool)>,
}

impl Tally {
    /// Adds a key. The keys of an object must be added consecutively, with its own value first.
    pub fn add(&mut self, write: &Write) {
        let Write { key, value: Some(value), expiry_ms } = write else { return };
        if self.last.as_ref().is_none_or(|(last, _)| *last != key.object) {
            self.last = Some((key.object.clone(), key.entry.is_none() && *expiry_ms > 0));
            self.objects += 1;
        }
        self.keys += 1;
        self.bytes += value.payload.len() as u64;
        if *expiry_ms > 0 || self.last.as_ref().is_some_and(|(_, expires)| *expires) {
            return;
        }
        let (mut hasher, entry) = (Xxh3::new(), key.entry.as_ref().map_or("", |entry| entry.as_str()));
        let names = [key.object.as_str(), entry, &value.encoding].map(str::as_bytes);
        for field in
            names.into_iter().chain([&*value.payload, value.attachment.as_deref().unwrap_or_default()])
        {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        }
        self.permanent_keys += 1;
        self.digest = self.digest.wrapping_add(hasher.digest128());
    }

    /// Returns the tally of the keys of several partitions.
    pub fn sum<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> Tally {
        tallies.into_iter().fold(Tally::default(), |sum, tally| Tally {
            objects: sum.objects + tally.objects,
            keys: sum.keys + tally.keys,
            bytes: sum.bytes + tally.bytes,
            permanent_keys: sum.permanent_keys + tally.permanent_keys,
            digest: sum.digest.wrapping_add(tally.digest),
            last: None,
        })
    }
}

impl PartialEq for Tally {
    fn eq(&self, other: &Self) -> bool {
        let fields = |it: &Tally| (it.objects, it.keys, it.bytes, it.permanent_keys, it.digest);
        fields(self) == fields(other)
    }
}

impl Eq for Tally {}

mod hexadecimal {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(digest: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{digest:032x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(serde::de::Error::custom)
    }
}
