//! A file is one object: its own value is a [`Manifest`], and its chunks are entries that are named by their hash.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::object::{EntryName, ObjectId, ObjectKey, Value};

/// The encoding of a manifest.
pub const FILE_ENCODING: &str = "odgm/file";
/// The encoding of a chunk.
pub const CHUNK_ENCODING: &str = "odgm/chunk";
/// The encoding of a put that only asks whether an upload fits. Its payload is the number of bytes, in decimal.
pub const UPLOAD_ENCODING: &str = "odgm/upload";
/// The condition of that put. It never holds, so every version answers `CONFLICT` unless it refuses the upload.
pub const UPLOAD_REVISION: u64 = (1 << 53) - 1;
/// The size of the largest value that any node accepts.
pub const MAX_VALUE_BYTES: u64 = 8 << 20;
const CHUNK_PREFIX: &str = "odgm.chunk.";

/// A SHA-256 hash. Its text has 64 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sha256(pub [u8; 32]);

/// One version of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The size of the file in bytes.
    pub size: u64,
    /// The hash of the whole file.
    pub sha256: Sha256,
    /// The size of each chunk but the last.
    pub chunk_size: u64,
    /// The hashes of the chunks, in order.
    pub chunks: Vec<Sha256>,
}

/// Returns the pattern of all chunks of an object.
pub fn chunk_pattern(object: &ObjectId) -> String {
    format!("{object}/{CHUNK_PREFIX}$*")
}

/// Returns the key of a chunk.
pub fn chunk_key(object: &ObjectId, hash: Sha256) -> ObjectKey {
    let entry = EntryName::parse(&format!("{CHUNK_PREFIX}{hash}")).expect("the name is short ASCII");
    ObjectKey { object: object.clone(), entry: Some(entry) }
}

/// Returns the hash in the key of a chunk, or `None` for any other key.
pub fn chunk_hash(key: &ObjectKey) -> Option<Sha256> {
    Sha256::parse(key.entry.as_ref()?.as_str().strip_prefix(CHUNK_PREFIX)?)
}

impl Manifest {
    /// Parses the JSON of a manifest.
    ///
    /// # Errors
    /// Returns what is wrong with it.
    pub fn parse(payload: &[u8]) -> Result<Self, String> {
        let manifest: Manifest = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
        if !(1..=MAX_VALUE_BYTES).contains(&manifest.chunk_size) {
            return Err(format!("chunk_size must be 1 to {MAX_VALUE_BYTES}"));
        }
        if manifest.size.div_ceil(manifest.chunk_size) != manifest.chunks.len() as u64 {
            return Err("the number of chunks does not fit the size".to_owned());
        }
        Ok(manifest)
    }

    /// Returns the manifest that a key holds, if it holds a valid one.
    pub fn of(key: &ObjectKey, value: &Value) -> Option<Self> {
        (key.entry.is_none() && value.encoding == FILE_ENCODING).then(|| Self::parse(&value.payload).ok())?
    }

    /// Returns the JSON.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and strings are valid JSON")
    }

    /// Returns the offset and the size of one of the chunks.
    pub fn span(&self, index: usize) -> (u64, u64) {
        let offset = index as u64 * self.chunk_size;
        (offset, self.chunk_size.min(self.size - offset))
    }

    /// Returns the distinct hashes.
    pub fn hashes(&self) -> BTreeSet<Sha256> {
        self.chunks.iter().copied().collect()
    }
}

impl Sha256 {
    fn parse(text: &str) -> Option<Self> {
        let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
        let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
        let bytes = pairs.iter().map(|[high, low]| Some((digit(*high)? * 16 + digit(*low)?) as u8));
        bytes.collect::<Option<Vec<u8>>>()?.try_into().ok().map(Sha256)
    }
}

impl fmt::Display for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl From<Sha256> for String {
    fn from(hash: Sha256) -> Self {
        hash.to_string()
    }
}

impl TryFrom<String> for Sha256 {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        Sha256::parse(&text).ok_or("a hash must have 64 lowercase hexadecimal digits")
    }
}
