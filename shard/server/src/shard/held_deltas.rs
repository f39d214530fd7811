//! The deltas that a node holds in memory while syncs move them in parts. Reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::protocol::transfer::DeltaId;
use odgm_shard_protocol::protocol::{Code, Refusal};

/// The size of all deltas. A single one may exceed it.
const CAPACITY_BYTES: usize = 64 << 20;
/// A delta counts as at least this size, which bounds their number.
const MIN_BYTES: usize = 16 << 10;
/// How long a delta without requests keeps its place against a new one, and how long it is held at most.
const RESERVED: Duration = Duration::from_secs(30);
const HELD: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Held {
    bytes: Vec<u8>,
    used: Duration,
    /// Whether only a repeated request would still need it.
    is_spent: bool,
}

/// By the zenoh key of the requests, so that a delta needs the permission for its object.
#[derive(Debug, Default)]
pub(super) struct HeldDeltas(BTreeMap<(String, DeltaId), Held>);

impl HeldDeltas {
    /// Appends a part if it is the next one, and returns the number of bytes that are held.
    pub(super) fn append(
        &mut self,
        key: &str,
        id: DeltaId,
        (offset, part): (usize, &[u8]),
        now: Duration,
    ) -> Result<usize, Refusal> {
        let name = (key.to_owned(), id);
        let has_room = |all: &Self| {
            all.0.is_empty()
                || all.0.keys().chain([&name]).map(|(_, id)| id.bytes.max(MIN_BYTES)).sum::<usize>()
                    <= CAPACITY_BYTES
        };
        if !self.0.contains_key(&name) && !has_room(self) {
            self.0.retain(|_, held| !held.is_spent && now < held.used + RESERVED);
            if !has_room(self) {
                return Err(Refusal::new(
                    Code::Quota,
                    "the node is transferring too many large values; this one follows later",
                ));
            }
        }
        let held = self.0.entry(name).or_insert(Held { bytes: Vec::new(), used: now, is_spent: false });
        if offset == held.bytes.len() && part.len() <= id.bytes - offset {
            held.bytes.reserve_exact(id.bytes - offset);
            held.bytes.extend_from_slice(part);
        }
        held.used = now;
        held.is_spent = false;
        Ok(held.bytes.len())
    }

    /// Returns a part of a complete delta.
    pub(super) fn read(
        &mut self,
        key: &str,
        id: DeltaId,
        (offset, size): (usize, usize),
        now: Duration,
    ) -> Result<Bytes, Refusal> {
        let held = self.0.get_mut(&(key.to_owned(), id)).filter(|held| held.bytes.len() == id.bytes);
        let held = held.ok_or_else(|| Refusal::new(Code::NotFound, "the node does not hold this delta"))?;
        let end = offset.saturating_add(size).min(id.bytes);
        held.used = now;
        held.is_spent = end == id.bytes;
        Ok(Bytes::copy_from_slice(&held.bytes[offset.min(end)..end]))
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, held| now < held.used + if held.is_spent { RESERVED } else { HELD });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_joined_once_and_only_a_stalled_transfer_loses_its_place() {
        let at = Duration::from_secs;
        let id = DeltaId::of(b"abcd");
        let mut held = HeldDeltas::default();
        for (offset, part, length) in
            [(2, "cd", 0), (0, "ab", 2), (0, "ab", 2), (2, "cde", 2), (usize::MAX, "", 2), (2, "cd", 4)]
        {
            assert!(held.read("a", id, (0, 9), at(0)).is_err());
            assert_eq!(held.append("a", id, (offset, part.as_bytes()), at(0)).unwrap(), length);
        }
        assert_eq!(held.read("a", id, (1, 2), at(1)).unwrap(), "bc");
        assert!(held.read("b", id, (1, 2), at(1)).is_err());
        let large = DeltaId { hash: 1, bytes: CAPACITY_BYTES };
        assert!(held.append("b", large, (0, b"x"), at(30)).is_err());
        assert_eq!(held.append("b", large, (0, b"x"), at(31)).unwrap(), 1);
        held.expire(at(631));
        assert!(held.0.is_empty());
    }
}
