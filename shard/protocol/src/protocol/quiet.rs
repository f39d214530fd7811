//! Asks all partitions at once whether any selected key has changed, with as few bytes as possible. An idle robot pays
//! for each of them.
//!
//! The request is a replay on the partition `*` with `quiet=INCARNATION.FROM.FROM…`, one revision for each partition. A
//! partition without such a change from its revision on replies with the error `PARTITION.REVISION`.

use std::borrow::Cow;

use odgm_transport::session::ErrorReply;

use super::parameters::{ParameterParser, hex_16};
use super::refusal::Refusal;
use crate::object::Partition;

/// The name of the parameter.
pub const PARAMETER: &str = "quiet";

/// The cluster format from which all nodes know it.
pub const FORMATS: u32 = 8;

/// What is asked of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Question {
    /// The incarnation to which the revision belongs.
    pub incarnation: [u8; 16],
    /// The first revision to examine, unless the caller knows fewer partitions.
    pub from: Option<u64>,
}

impl Question {
    /// Returns the value of the parameter.
    pub fn encode(incarnation: &str, from: &[u64]) -> String {
        from.iter().fold(incarnation.to_owned(), |text, from| format!("{text}.{from}"))
    }

    /// Separates the question to a partition from the other parameters.
    ///
    /// # Errors
    /// Fails if the parameter is invalid.
    pub fn split(parameters: &str, partition: Partition) -> Result<(Option<Self>, Cow<'_, str>), Refusal> {
        if !parameters.split(';').any(|pair| pair.split('=').next() == Some(PARAMETER)) {
            return Ok((None, parameters.into()));
        }
        let mut parser = ParameterParser::new(parameters)?;
        let question = parser.parsed(PARAMETER, "an incarnation and revisions, joined by dots", |text| {
            let mut parts = text.split('.');
            let incarnation = hex_16(parts.next()?)?;
            let from: Vec<u64> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
            Some(Question { incarnation, from: from.get(partition.0 as usize).copied() })
        })?;
        Ok((question, parser.rest(None).into()))
    }
}

/// Returns the reply of a partition that has no selected change up to its last revision.
pub fn answer(partition: Partition, revision: u64) -> ErrorReply {
    ErrorReply { payload: format!("{partition}.{revision}").into(), encoding: String::new() }
}

/// The inverse of [`answer`].
pub fn decode(reply: &ErrorReply) -> Option<(Partition, u64)> {
    let (partition, revision) = str::from_utf8(&reply.payload).ok()?.split_once('.')?;
    Some((Partition(partition.parse().ok()?), revision.parse().ok()?))
}
