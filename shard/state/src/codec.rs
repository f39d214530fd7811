//! The codec of this crate's own records and messages: bincode 2 with a fixed configuration.
//!
//! No other file uses bincode directly. Every stored or sent record begins with a version byte, and its
//! encoding is pinned by tests.

use std::cell::Cell;

use serde::{Serialize, de::DeserializeOwned};

/// Typical maximum size of a record.
const RECORD_BYTES: usize = 128;
/// The most memory that a thread keeps for [`with_encoded`].
const SCRATCH_BYTES: usize = 1 << 10;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

fn config() -> bincode::config::Configuration {
    bincode::config::standard().with_little_endian().with_variable_int_encoding()
}

/// Encodes a record.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, config()).expect("records are plain data: encoding them cannot fail")
}

/// Encodes a record prefixed with a version byte.
pub fn encode_versioned<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    encode_with_capacity(version, value, RECORD_BYTES)
}

/// Like [`encode_versioned`], for a record that may be large. It is measured first, so that it is copied only once.
pub fn encode_large<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, config())
        .expect("records are plain data: encoding them cannot fail");
    encode_with_capacity(version, value, 1 + size.bytes_written)
}

fn encode_with_capacity<T: Serialize>(version: u8, value: &T, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity);
    bytes.push(version);
    encode_into(value, &mut bytes);
    bytes
}

/// Encodes a small record prefixed with a version byte and followed by raw bytes, in one allocation of their size.
pub fn encode_versioned_before<T: Serialize>(version: u8, value: &T, tail: &[u8]) -> Vec<u8> {
    with_encoded(version, value, |record| [record, tail].concat())
}

/// Lends the result of [`encode_versioned`] to `then`, which takes no allocation for a small record.
pub(crate) fn with_encoded<T: Serialize, U>(version: u8, value: &T, then: impl FnOnce(&[u8]) -> U) -> U {
    let mut bytes = SCRATCH.take();
    bytes.push(version);
    encode_into(value, &mut bytes);
    let result = then(&bytes);
    bytes.clear();
    bytes.shrink_to(SCRATCH_BYTES);
    SCRATCH.set(bytes);
    result
}

/// Decodes a record that fills `bytes` exactly. Declared lengths are bounded by the input size, as in
/// [`decode_prefix`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    decode_prefix(bytes).filter(|(_, used)| *used == bytes.len()).map(|(value, _)| value)
}

/// Decodes a record at the start of `bytes` and returns it with the number of bytes consumed. Declared
/// lengths are bounded by the input size, so a small input cannot cause a large allocation: a number may grow
/// 16-fold on decoding, and nothing grows more.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, usize)> {
    match bytes.len() {
        0..0x1_0000 => decode_up_to::<T, 0x10_0000>(bytes),
        0x1_0000..0x100_0000 => decode_up_to::<T, 0x1000_0000>(bytes),
        _ => decode_up_to::<T, 0x1_0000_0000>(bytes),
    }
}

fn decode_up_to<T: DeserializeOwned, const LIMIT: usize>(bytes: &[u8]) -> Option<(T, usize)> {
    bincode::serde::decode_from_slice(bytes, config().with_limit::<LIMIT>()).ok()
}

/// Encodes a record into an infallible writer, such as a hasher.
pub fn encode_into<T: Serialize>(value: &T, into: &mut impl std::io::Write) {
    bincode::serde::encode_into_std_write(value, into, config())
        .expect("records are plain data, and the writer is infallible");
}

/// Decodes a record prefixed with the expected version byte.
pub fn decode_versioned<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Option<T> {
    match bytes.split_first() {
        Some((found, rest)) if *found == version => decode(rest),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::{Value, sharing_payloads};

    use super::*;

    #[test]
    fn only_a_payload_that_is_a_large_part_of_its_source_shares_it() {
        let values = [0, 100, 20_000, 1 << 20]
            .map(|bytes| Value { payload: vec![7; bytes].into(), ..Value::default() });
        let source = bytes::Bytes::from(encode(&values));
        let shared = |decoded: Option<[Value; 4]>| {
            assert_eq!(decoded.as_ref(), Some(&values));
            decoded.unwrap().map(|value| source.as_ptr_range().contains(&value.payload.as_ptr()))
        };
        assert_eq!(shared(sharing_payloads(&source, decode)), [false, false, false, true]);
        assert_eq!(shared(sharing_payloads(&source, |_| decode(&encode(&values)))), [false; 4]);
        assert!(source.is_unique());
        assert_eq!(sharing_payloads(&source.slice(..50_000), decode::<[Value; 4]>), None);
    }

    #[test]
    fn implausibly_large_length_is_rejected() {
        // A byte string that declares 2^40 bytes but contains one.
        let mut claims = vec![253];
        claims.extend_from_slice(&(1_u64 << 40).to_le_bytes());
        claims.push(7);
        assert_eq!(decode::<bytes::Bytes>(&claims), None);
        assert_eq!(decode_prefix::<Vec<u64>>(&claims), None);
        let sound = encode(&bytes::Bytes::from(vec![7; 70_000]));
        assert_eq!(decode::<bytes::Bytes>(&sound).map(|bytes| bytes.len()), Some(70_000));
    }
}
