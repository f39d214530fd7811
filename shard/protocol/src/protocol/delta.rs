//! Encodes a value for a receiver that has a similar payload, the base. `docs/internals/formats/sync.md` has the format.
//!
//! Both payloads are cut into chunks at points that depend on their content, so that an insertion changes only its own
//! chunk. The sender needs only the hashes of the base's chunks, and therefore no history.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::serialized::{Rest, put_length, put_sequence};
use crate::object::Value;

/// A smaller base saves less than its signature costs.
const MIN_BASE_BYTES: usize = 512;
/// The allowed logarithms of the size of a chunk.
const BITS: std::ops::RangeInclusive<u8> = 6..=16;

/// Describes a base. The default is no base.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Signature {
    bits: u8,
    whole: u64,
    chunks: Vec<u32>,
}

impl Signature {
    /// Returns the signature of a base. Its size, and that of a chunk, grow with the square root of the base's size.
    pub fn of(base: &[u8]) -> Self {
        if base.len() < MIN_BASE_BYTES {
            return Signature::default();
        }
        let bits = (base.len().ilog2().div_ceil(2) as u8).clamp(*BITS.start(), *BITS.end());
        Signature { bits, whole: xxh3_64(base), chunks: chunks(base, bits).map(hash).collect() }
    }

    /// Returns whether there is no base.
    pub fn is_empty(&self) -> bool {
        self.bits == 0
    }

    /// Returns the value of a parameter.
    pub fn text(&self) -> String {
        let hashes = self.chunks.iter().flat_map(|chunk| chunk.to_le_bytes());
        let bytes = [self.bits].into_iter().chain(self.whole.to_le_bytes()).chain(hashes);
        if self.is_empty() { "0".to_owned() } else { URL_SAFE_NO_PAD.encode(Vec::from_iter(bytes)) }
    }

    /// The inverse of [`Signature::text`].
    pub fn parse(text: &str) -> Option<Self> {
        if text == "0" {
            return Some(Signature::default());
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (&bits, rest) = bytes.split_first().filter(|(bits, _)| BITS.contains(*bits))?;
        let (whole, rest) = rest.split_first_chunk()?;
        let (hashes, []) = rest.as_chunks() else { return None };
        let chunks = hashes.iter().copied().map(u32::from_le_bytes).collect();
        Some(Signature { bits, whole: u64::from_le_bytes(*whole), chunks })
    }

    /// Returns the delta that turns the base into a value.
    pub fn delta(&self, value: &Value) -> Bytes {
        let mut delta = BytesMut::new();
        delta.put_u8(self.bits);
        // With this seed, a client that may only write cannot test its guesses of single chunks.
        delta.put_u64_le(xxh3_64_with_seed(&value.payload, self.whole));
        put_sequence(&mut delta, value.encoding.as_bytes());
        put_sequence(&mut delta, value.attachment.as_deref().unwrap_or_default());
        let known: HashMap<u32, usize> =
            self.chunks.iter().copied().enumerate().rev().map(|(n, it)| (it, n)).collect();
        let mut run = 0..0;
        let mut put = |run: std::ops::Range<usize>, new: &[u8]| {
            put_length(&mut delta, run.start);
            put_length(&mut delta, run.len());
            put_sequence(&mut delta, new);
        };
        for chunk in chunks(&value.payload, self.bits) {
            let hash = hash(chunk);
            match known.get(&hash) {
                _ if self.chunks.get(run.end) == Some(&hash) => run.end += 1,
                Some(&first) => put(std::mem::replace(&mut run, first..first + 1), &[]),
                None => put(std::mem::take(&mut run), chunk),
            }
        }
        put(run, &[]);
        delta.freeze()
    }
}

/// Returns the value of a delta, or `None` if it is invalid, was made for another base, or has a payload above `limit`.
pub fn apply(delta: &[u8], base: &[u8], limit: usize) -> Option<Value> {
    let mut rest = Rest::of(delta);
    let (known, seed) = match rest.take(1)?[0] {
        0 => (Vec::new(), 0),
        bits if BITS.contains(&bits) => (chunks(base, bits).collect(), xxh3_64(base)),
        _ => return None,
    };
    let expected = rest.take_u64()?;
    let encoding = rest.take_text()?.to_owned();
    let attachment = Some(Bytes::copy_from_slice(rest.take_sequence()?)).filter(|bytes| !bytes.is_empty());
    let mut payload = Vec::new();
    while !rest.is_empty() {
        let run = known.get(rest.take_length()?..)?.get(..rest.take_length()?)?;
        for bytes in run.iter().copied().chain([rest.take_sequence()?]) {
            if payload.len() + bytes.len() > limit {
                return None;
            }
            payload.extend_from_slice(bytes);
        }
    }
    (xxh3_64_with_seed(&payload, seed) == expected).then(|| Value {
        payload: payload.into(),
        encoding,
        attachment,
    })
}

fn hash(chunk: &[u8]) -> u32 {
    xxh3_64(chunk) as u32
}

/// Ends a chunk of `2^bits` to `3 * 2^bits` bytes where the hash of its last 8 bytes is least. With 0, there is one chunk.
fn chunks(mut rest: &[u8], bits: u8) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let least = 1_usize << bits;
        let length =
            rest.get(least.saturating_sub(8)..3 * least).filter(|_| bits > 0).and_then(|candidates| {
                let hashes = candidates
                    .windows(8)
                    .filter_map(<[u8]>::first_chunk)
                    .map(|last| u64::from_le_bytes(*last).wrapping_mul(0x9e37_79b9_7f4a_7c15));
                hashes.zip(least..).min()
            });
        rest.split_off(..length.map_or(rest.len(), |(_, length)| length)).filter(|chunk| !chunk.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(changed: usize, text: &str) -> Value {
        let member = |n: usize| {
            format!("\"f{n}\": \"{:x}{}\"", xxh3_64(&n.to_le_bytes()), if n == changed { text } else { "" })
        };
        let payload = Vec::from_iter((0..360).map(member)).join(", ").into();
        Value { payload, encoding: "application/json".into(), attachment: Some("a".into()) }
    }

    #[test]
    fn an_insertion_anywhere_sends_a_small_part_of_the_value() {
        let base = document(0, "").payload;
        let signature = Signature::parse(&Signature::of(&base).text()).unwrap();
        let mut bytes = 0;
        for value in (0..360).map(|changed| document(changed, "more")) {
            let delta = signature.delta(&value);
            bytes += delta.len();
            assert_eq!(apply(&delta, &base, value.payload.len() - 1), None);
            assert_eq!(apply(&delta, &base, value.payload.len()), Some(value));
        }
        assert!(bytes / 360 < base.len() / 20, "{bytes}");
    }

    #[test]
    fn a_damaged_delta_or_another_base_yields_no_other_payload() {
        let (base, value) = (document(0, "").payload, document(7, "x"));
        let delta = Signature::of(&base).delta(&value);
        assert_eq!(apply(&delta, &document(7, "y").payload, usize::MAX), None);
        for at in 0..delta.len() {
            let mut flipped = delta.to_vec();
            flipped[at] ^= 0x81;
            for damaged in [&flipped[..], &delta[..at]] {
                assert!(apply(damaged, &base, 1 << 20).is_none_or(|found| found.payload == value.payload));
            }
        }
    }

    #[test]
    fn empty_and_uniform_payloads_are_restored() {
        let sizes = [0, 1, 511, 512, 5000];
        for (base, size) in sizes.into_iter().flat_map(|base| sizes.map(|size| (vec![0; base], size))) {
            let value = Value { payload: vec![0; size].into(), ..Value::default() };
            assert_eq!(apply(&Signature::of(&base).delta(&value), &base, size), Some(value));
        }
    }
}
