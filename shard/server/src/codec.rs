//! The codec of this crate's own records and messages: bincode 2 with a fixed configuration.
//!
//! No other file uses bincode directly. Every stored or sent record begins with a version byte, and its
//! encoding is pinned by tests.

use serde::{Serialize, de::DeserializeOwned};

/// Typical maximum size of a record that precedes raw bytes.
const HEADER_BYTES: usize = 128;

fn config() -> bincode::config::Configuration {
    bincode::config::standard().with_little_endian().with_variable_int_encoding()
}

/// Encodes a record.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, config()).expect("records are plain data: encoding them cannot fail")
}

/// Encodes a record prefixed with a version byte.
pub fn encode_versioned<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    encode_versioned_before(version, value, &[])
}

/// Like [`encode_versioned`], for a record that may be large. It is measured first, so that it is copied only once.
pub(crate) fn encode_large<T: Serialize>(version: u8, value: &T) -> Vec<u8> {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, config())
        .expect("records are plain data: encoding them cannot fail");
    let mut bytes = Vec::with_capacity(1 + size.bytes_written);
    bytes.push(version);
    encode_into(value, &mut bytes);
    bytes
}

/// Encodes a record prefixed with a version byte and followed by raw bytes.
pub fn encode_versioned_before<T: Serialize>(version: u8, value: &T, tail: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + tail.len());
    bytes.push(version);
    encode_into(value, &mut bytes);
    bytes.extend_from_slice(tail);
    bytes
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
    use super::*;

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
