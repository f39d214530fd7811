//! Reading one key.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use odgm_shard_protocol::protocol::{Code, Plane};
use odgm_transport::session::{Call, Sample, Timestamp};

use super::ask::{Question, Repeats};
use super::attempt::Target;
use super::{ClientError, GridClient, Result, wire};

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// The strongest level that the collection offers.
    #[default]
    Strongest,
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Sees the writes that the serving replica has applied.
    Local,
}

impl Consistency {
    pub(super) fn parameter(self) -> Option<(&'static str, &'static str)> {
        match self {
            Consistency::Strongest => None,
            Consistency::Linearizable => Some(("cons", "linearizable")),
            Consistency::Local => Some(("cons", "local")),
        }
    }
}

/// A value with its revisions and version. An entry shares the revisions and version of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// The zenoh encoding; empty if none was given.
    pub encoding: String,
    /// The attachment; empty if none was given.
    pub attachment: Bytes,
    /// The revision of the object's last change.
    pub revision: u64,
    /// The revision of the object's first change.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// The expiry time of the key in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The collection's incarnation.
    pub incarnation: [u8; 16],
    /// The commit time.
    pub timestamp: Option<Timestamp>,
}

impl Found {
    /// Returns whether there is a value. A list also includes objects that have only entries.
    pub fn has_value(&self) -> bool {
        self.encoding != Value::NONE_ENCODING
    }

    /// Returns the commit time as a system time.
    pub fn committed(&self) -> Option<SystemTime> {
        let time = self.timestamp?.time;
        let nanoseconds = ((time & 0xffff_ffff) * 1_000_000_000) >> 32;
        Some(SystemTime::UNIX_EPOCH + Duration::from_secs(time >> 32) + Duration::from_nanos(nanoseconds))
    }

    pub(super) fn read(sample: Sample) -> Result<Self> {
        let numbers = wire::attachment(&sample)?;
        Ok(Found {
            value: sample.payload.unwrap_or_default(),
            encoding: sample.encoding,
            attachment: numbers.user,
            revision: numbers.revision,
            created_revision: numbers.created_revision,
            version: numbers.version,
            expires_unix_ms: numbers.expires_unix_ms,
            incarnation: numbers.incarnation,
            timestamp: sample.timestamp,
        })
    }
}

impl GridClient {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// `NOT_FOUND` if the key has no value; [`ClientError::Unknown`] if no decisive reply arrives.
    pub async fn get(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        consistency: Consistency,
    ) -> Result<Found> {
        let partition = self.partition(collection, &key.object).await?;
        let parameters: Vec<_> = consistency.parameter().into_iter().collect();
        let call = self.call(self.options.keys.object(Plane::Data, collection, partition, key), &parameters);
        let target =
            self.moment.is_none().then_some(Target { plane: Plane::Data, collection, partition, key });
        // A read of the past scans the history, so it is not batched and may take long.
        let call = if target.is_some() { call } else { Call { timeout: self.options.deadline, ..call } };
        let (collection, repeats) = (Some(collection.clone()), Repeats::Harmless);
        let question = Question { call, collection, rid: None, changes: false, repeats };
        Found::read(self.ask_about(target, &question).await?)
    }

    /// Like [`GridClient::get`], but returns `None` for a key without a value.
    ///
    /// # Errors
    /// As [`GridClient::get`], without `NOT_FOUND`.
    pub async fn find(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        consistency: Consistency,
    ) -> Result<Option<Found>> {
        match self.get(collection, key, consistency).await {
            Err(ClientError::Refused(refused)) if refused.code == Code::NotFound => Ok(None),
            found => found.map(Some),
        }
    }
}
