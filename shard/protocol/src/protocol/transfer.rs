//! The requests with which a sync moves a value as a [delta](super::delta), in parts if that is large. Each is an
//! ordinary request on one key, preceded by one parameter.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use super::delta::Signature;
use super::refusal::Refusal;
use super::serialized::{Rest, put_length, put_sequence};
use crate::model::clock::ClockStep;

/// The chunk after the key of an event that is published without its value.
pub const KEY_ONLY: &str = "/@key";

/// Identifies a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct DeltaId {
    /// The hash of the delta.
    pub hash: u64,
    /// Its size.
    pub bytes: usize,
}

impl DeltaId {
    /// Returns the id of a delta.
    pub fn of(delta: &[u8]) -> Self {
        DeltaId { hash: xxh3_64(delta), bytes: delta.len() }
    }
}

/// The value of the parameter `transfer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transfer {
    /// A get that returns a [`Comparison`] with up to so many bytes of the delta. The node holds a longer one.
    Compare(Signature, usize),
    /// A get that returns a part of a held delta, by its offset and size.
    Fetch(DeltaId, usize, usize),
    /// A put whose payload is the part of a delta at an offset. The node stores nothing, and returns how much it holds.
    Stage(DeltaId, usize),
    /// A put whose payload is a delta against the stored value, or is empty if the node holds that delta.
    Put(DeltaId),
}

impl Transfer {
    /// Returns the transfer at the start of some parameters, and the other parameters.
    ///
    /// # Errors
    /// Fails if the transfer is malformed.
    pub fn split(parameters: &str) -> Result<(Option<Self>, &str), Refusal> {
        let Some(rest) = parameters.strip_prefix("transfer=") else { return Ok((None, parameters)) };
        let (text, others) = rest.split_once(';').unwrap_or((rest, ""));
        Ok((Some(Transfer::parse(text).ok_or_else(Transfer::invalid)?), others))
    }

    /// Returns the refusal of a transfer that is malformed, or does not fit its request.
    pub fn invalid() -> Refusal {
        Refusal::parameter("invalid parameter transfer, which is reserved for the gets and puts of a sync")
    }

    fn parse(text: &str) -> Option<Self> {
        let id = |hash, bytes: &str| {
            Some(DeltaId { hash: u64::from_str_radix(hash, 16).ok()?, bytes: bytes.parse().ok()? })
        };
        Some(match Vec::from_iter(text.splitn(6, '.'))[..] {
            ["c", signature, size] => Transfer::Compare(Signature::parse(signature)?, size.parse().ok()?),
            ["f", hash, bytes, offset, size] => {
                Transfer::Fetch(id(hash, bytes)?, offset.parse().ok()?, size.parse().ok()?)
            }
            ["s", hash, bytes, offset] => Transfer::Stage(id(hash, bytes)?, offset.parse().ok()?),
            ["p", hash, bytes] => Transfer::Put(id(hash, bytes)?),
            _ => return None,
        })
    }
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Transfer::Compare(signature, size) => write!(f, "c.{}.{size}", signature.text()),
            Transfer::Fetch(DeltaId { hash, bytes }, offset, size) => {
                write!(f, "f.{hash:x}.{bytes}.{offset}.{size}")
            }
            Transfer::Stage(DeltaId { hash, bytes }, offset) => write!(f, "s.{hash:x}.{bytes}.{offset}"),
            Transfer::Put(DeltaId { hash, bytes }) => write!(f, "p.{hash:x}.{bytes}"),
        }
    }
}

/// A key as its partition stores it. All times are log times, so no wall clock affects their differences.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Comparison {
    /// The incarnation of the collection.
    pub incarnation: [u8; 16],
    /// The revision of the partition.
    pub reached: u64,
    /// The current time, in milliseconds.
    pub now_ms: u64,
    /// The steps that led to it.
    pub steps: Vec<ClockStep>,
    /// The revision of the object. If the key has no value, this and the following fields are empty.
    pub revision: u64,
    /// The commit time, NTP64.
    pub written: u64,
    /// The stored deadline, in milliseconds; 0 is none.
    pub deadline: u64,
    /// Whether the key was last written before the collection was restored, recovered or promoted.
    pub is_inherited: bool,
    /// The delta of the value.
    pub delta: DeltaId,
    /// Its first bytes.
    pub first: Bytes,
}

impl Comparison {
    /// Returns the payload of the reply.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_slice(&self.incarnation);
        for number in [self.reached, self.now_ms, self.revision, self.written, self.deadline, self.delta.hash]
        {
            bytes.put_u64_le(number);
        }
        put_length(&mut bytes, self.delta.bytes);
        bytes.put_u8(self.is_inherited.into());
        put_length(&mut bytes, self.steps.len());
        self.steps.iter().flat_map(|step| [step.from, step.to]).for_each(|time| bytes.put_u64_le(time));
        put_sequence(&mut bytes, &self.first);
        bytes.freeze()
    }

    /// Decodes a reply, and ignores what a later version appends.
    pub fn decode(payload: &Bytes) -> Option<Self> {
        let mut rest = Rest::of(payload);
        Some(Comparison {
            incarnation: rest.take(16)?.try_into().ok()?,
            reached: rest.take_u64()?,
            now_ms: rest.take_u64()?,
            revision: rest.take_u64()?,
            written: rest.take_u64()?,
            deadline: rest.take_u64()?,
            delta: DeltaId { hash: rest.take_u64()?, bytes: rest.take_length()? },
            is_inherited: rest.take(1)? == [1],
            steps: (0..rest.take_length()?)
                .map(|_| Some(ClockStep { from: rest.take_u64()?, to: rest.take_u64()? }))
                .collect::<Option<_>>()?,
            first: payload.slice_ref(rest.take_sequence()?),
        })
    }
}
