//! Acknowledged commands.

use bytes::Bytes;
use serde_json::Value;

use super::ask::{Question, Repeats};
use super::{ClientError, GridClient, Result, wire};
use crate::object::{CollectionName, ObjectKey, Partition};
use crate::protocol::Plane;
use crate::protocol::limits::check_encoding;
use crate::protocol::refusal::JSON;

/// A value to write, with its options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Put {
    /// The value.
    pub value: Bytes,
    /// The zenoh encoding; empty for none.
    pub encoding: String,
    /// The attachment.
    pub attachment: Option<Bytes>,
    /// The time to live, in the syntax of the `ttl` parameter, such as `30s`.
    pub ttl: Option<String>,
    /// The precondition.
    pub condition: PutCondition,
}

impl Put {
    /// Creates a put with a value and no options.
    pub fn value(value: impl Into<Bytes>) -> Self {
        Put { value: value.into(), ..Put::default() }
    }
}

/// The precondition of a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PutCondition {
    /// No precondition.
    #[default]
    None,
    /// The object has this revision.
    Revision(u64),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
}

/// An acknowledged change: durable on a quorum and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledged {
    /// The request id that the change was sent with.
    pub rid: String,
    /// The object's revision after the change.
    pub revision: u64,
    /// The revision of the object's first change.
    pub created_revision: u64,
    /// The number of changes to the object.
    pub version: u64,
    /// The expiry time of the key in Unix milliseconds; 0 means never.
    pub expires_unix_ms: u64,
    /// The new value after an increment; otherwise empty.
    pub value: Bytes,
}

impl GridClient {
    /// Sets a value. If `rid` is `None`, one is generated and used for all retries.
    ///
    /// # Errors
    /// A refusal by the grid, such as `CONFLICT`; [`ClientError::Unknown`] if no decisive reply arrives.
    pub async fn put(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        put: Put,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        let revision;
        check_encoding(&put.encoding).map_err(ClientError::Refused)?;
        let mut parameters = vec![("op", "put")];
        match put.condition {
            PutCondition::None => {}
            PutCondition::Revision(expected) => {
                revision = expected.to_string();
                parameters.push(("if_revision", &revision));
            }
            PutCondition::Absent => parameters.push(("if_absent", "1")),
            PutCondition::Present => parameters.push(("if_present", "1")),
        }
        parameters.extend(put.ttl.as_deref().map(|ttl| ("ttl", ttl)));
        self.command(collection, key, parameters, Some((put.value, put.encoding, put.attachment)), rid).await
    }

    /// Deletes an object with its entries, or a single entry. Deleting an absent key succeeds.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn delete(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        if_revision: Option<u64>,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        let revision = if_revision.map(|revision| revision.to_string());
        let mut parameters = vec![("op", "delete")];
        parameters.extend(revision.as_deref().map(|revision| ("if_revision", revision)));
        self.command(collection, key, parameters, None, rid).await
    }

    /// Adds to a decimal integer stored as text. The reply contains the new value.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn increment(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        by: i64,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        let by = by.to_string();
        self.command(collection, key, vec![("op", "increment"), ("by", &by)], None, rid).await
    }

    /// Sets a new time to live (`30s`), or removes it (`none`).
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn touch(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        ttl: &str,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        self.command(collection, key, vec![("op", "touch"), ("ttl", ttl)], None, rid).await
    }

    /// Runs a transaction on objects of one partition. The body and the result are JSON as described in
    /// docs/protocol.md, Transactions.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn txn(
        &self,
        collection: &CollectionName,
        partition: Partition,
        body: &Value,
        rid: Option<&str>,
    ) -> Result<Value> {
        let rid = rid.map_or_else(wire::generated_rid, str::to_owned);
        let key = self.options.keys.partition(Plane::Command, collection, partition);
        let mut call = self.call(key, &[("op", "txn"), ("rid", &rid), ("timeout", &self.attempt_timeout())]);
        call.payload = Some(body.to_string().into());
        call.encoding = JSON.into();
        let (collection, repeats) = (Some(collection.clone()), Repeats::Once);
        let question = Question { call, collection, rid: Some(rid), changes: true, repeats };
        wire::json(&self.ask(&question).await?)
    }

    /// Returns the timeout of an attempt as a request parameter. It lets a busy node skip a request that the
    /// client no longer waits for, instead of processing both the request and its retry.
    fn attempt_timeout(&self) -> String {
        format!("{}ms", self.options.attempt.as_millis().max(1))
    }

    async fn command(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        mut parameters: Vec<(&str, &str)>,
        payload: Option<(Bytes, String, Option<Bytes>)>,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        if rid.is_some_and(|rid| rid.is_empty() || rid.len() > 64) {
            return Err(ClientError::Invalid("invalid rid: must be 1 to 64 bytes".into()));
        }
        let rid = rid.map_or_else(wire::generated_rid, str::to_owned);
        let attempt_timeout = self.attempt_timeout();
        parameters.extend([("rid", rid.as_str()), ("timeout", &attempt_timeout)]);
        let partition = self.partition(collection, &key.object).await?;
        let mut call =
            self.call(self.options.keys.object(Plane::Command, collection, partition, key), &parameters);
        if let Some((value, encoding, attachment)) = payload {
            (call.payload, call.encoding, call.attachment) = (Some(value), encoding, attachment);
        }
        let (collection, repeats) = (Some(collection.clone()), Repeats::Once);
        let question = Question { call, collection, rid: Some(rid.clone()), changes: true, repeats };
        let sample = self.ask(&question).await?;
        let numbers = wire::attachment(&sample)?;
        Ok(Acknowledged {
            rid,
            revision: numbers.revision,
            created_revision: numbers.created_revision,
            version: numbers.version,
            expires_unix_ms: numbers.expires_unix_ms,
            value: sample.payload.unwrap_or_default(),
        })
    }
}
