//! Acknowledged commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::model::Condition;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::encode::condition_parameter;
use odgm_shard_protocol::protocol::limits::check_encoding;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::refusal::JSON;
use odgm_shard_protocol::protocol::{Body, MAX_RID_BYTES, Plane};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Priority, Sample};
use serde_json::Value;

use super::ask::{Question, Repeats};
use super::attempt::Target;
use super::{ClientError, ClientOptions, GridClient, Result, wire};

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

impl From<odgm_shard_protocol::object::Value> for Put {
    fn from(value: odgm_shard_protocol::object::Value) -> Self {
        Put { encoding: value.encoding, attachment: value.attachment, ..Put::value(value.payload) }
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

/// A change of one key, for [`GridClient::edit`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Edit {
    /// Sets a value.
    Put(Put),
    /// Deletes an object with its entries, or a single entry.
    Delete,
    /// Adds to a decimal integer stored as text.
    Increment(i64),
    /// Sets a new time to live (`30s`), or removes it (`none`).
    Touch(String),
    /// Applies a JSON merge patch (RFC 7396).
    Merge {
        /// The patch.
        patch: Bytes,
        /// A new time to live, such as `30s`; `None` keeps the current one.
        ttl: Option<String>,
    },
}

/// The parameters and body of a command, without its request id and timeout.
#[derive(Debug, Default)]
pub(super) struct Request {
    pub(super) parameters: Vec<(&'static str, String)>,
    pub(super) body: Body,
    /// How long the node may hold the request after it is applied.
    pub(super) wait: Duration,
}

impl Request {
    pub(super) fn of(edit: Edit, condition: &Condition) -> Result<Self> {
        let (mut own_condition, mut body) = (Condition::None, Body::default());
        let (op, argument) = match edit {
            Edit::Put(Put { value, encoding, attachment, ttl, condition }) => {
                check_encoding(&encoding).map_err(ClientError::Refused)?;
                (own_condition, body) =
                    (condition.into(), Body { payload: Some(value), encoding, attachment });
                ("put", ttl.map(|ttl| ("ttl", ttl)))
            }
            Edit::Delete => ("delete", None),
            Edit::Increment(by) => ("increment", Some(("by", by.to_string()))),
            Edit::Touch(ttl) => ("touch", Some(("ttl", ttl))),
            Edit::Merge { patch, ttl } => {
                body = Body { payload: Some(patch), encoding: JSON.to_owned(), attachment: None };
                ("merge", ttl.map(|ttl| ("ttl", ttl)))
            }
        };
        let conditions = [&own_condition, condition].into_iter().filter_map(condition_parameter);
        let parameters = [("op", op.to_owned())].into_iter().chain(conditions).chain(argument).collect();
        Ok(Request { parameters, body, wait: Duration::ZERO })
    }

    /// Requires an incarnation, because the revisions in a condition restart with each.
    pub(super) fn in_incarnation(mut self, incarnation: [u8; 16]) -> Self {
        self.parameters.push(("incarnation", format!("{:032x}", u128::from_be_bytes(incarnation))));
        self
    }
}

impl From<PutCondition> for Condition {
    fn from(condition: PutCondition) -> Self {
        match condition {
            PutCondition::None => Condition::None,
            PutCondition::Revision(revision) => Condition::Revision(revision),
            PutCondition::Absent => Condition::Absent,
            PutCondition::Present => Condition::Present,
        }
    }
}

/// An acknowledged change: durable on a quorum and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledged {
    /// The request id that the change was sent with.
    pub rid: String,
    /// The object's revision after the change. After a put, 0 means that a series dropped the sample for its time.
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
    /// A refusal by the cluster, such as `CONFLICT`; [`ClientError::Unknown`] if no decisive reply arrives.
    pub async fn put(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        put: Put,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        self.edit(collection, key, Edit::Put(put), Condition::None, rid).await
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
        let condition = if_revision.map_or(Condition::None, Condition::Revision);
        self.edit(collection, key, Edit::Delete, condition, rid).await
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
        self.edit(collection, key, Edit::Increment(by), Condition::None, rid).await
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
        self.edit(collection, key, Edit::Touch(ttl.to_owned()), Condition::None, rid).await
    }

    /// Changes a key if a condition holds.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn edit(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        edit: Edit,
        condition: Condition,
        rid: Option<&str>,
    ) -> Result<Acknowledged> {
        let rid = rid.map_or_else(wire::generated_rid, str::to_owned);
        self.acknowledged(collection, key, Request::of(edit, &condition)?, rid).await
    }

    /// Like [`GridClient::edit`], for a condition that refers to an incarnation.
    ///
    /// # Errors
    /// `COMPACTED` if the revisions of the collection have restarted since. Otherwise as [`GridClient::put`].
    pub async fn edit_in(
        &self,
        (collection, incarnation): (&CollectionName, [u8; 16]),
        key: &ObjectKey,
        edit: Edit,
        condition: Condition,
        rid: String,
    ) -> Result<Acknowledged> {
        self.acknowledged(collection, key, Request::of(edit, &condition)?.in_incarnation(incarnation), rid)
            .await
    }

    async fn acknowledged(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        request: Request,
        rid: String,
    ) -> Result<Acknowledged> {
        let sample = self.command(collection, key, request, &rid).await?;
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

    /// Changes several keys of one partition atomically. If all checks in the list `if` of the body hold, the
    /// steps in `then` run; otherwise those in `else` run. Each list is optional.
    ///
    /// A check names an `object`, optionally an `entry`, and one of `revision`, `created_revision`, `value`
    /// and `absent`. A step is one of the following, each with an `object` and optionally an `entry`:
    ///
    /// | Step | Further fields |
    /// |---|---|
    /// | `put` | `value`, and optionally `encoding` and `ttl` |
    /// | `delete` | none |
    /// | `increment` | optionally `by` |
    /// | `touch` | `ttl` |
    /// | `merge` | `patch`, which is JSON, and optionally `ttl` |
    ///
    /// A `value` is a string or `{"base64": "..."}`. A branch may change each key only once. In the result,
    /// `branch` is `then` or `else`, `revision` is the partition's revision afterwards, and `results` has the
    /// revisions and the version of the object after each step.
    ///
    /// The entries of an object always share a partition. Different objects do if the collection has one
    /// partition, or if it has `partition_by` and their ids are equal up to that character.
    ///
    /// ```no_run
    /// use odgm::object::ObjectId;
    /// use serde_json::json;
    ///
    /// # async fn example(grid: odgm::GridClient) -> Result<(), Box<dyn std::error::Error>> {
    /// let robots = grid.collection("robots")?;
    /// let partition = grid.partition(robots.name(), &ObjectId::parse("r7")?).await?;
    /// let body = json!({
    ///     "if": [{"object": "r7", "entry": "job", "absent": true}],
    ///     "then": [
    ///         {"put": {"object": "r7", "entry": "job", "value": "order-9"}},
    ///         {"increment": {"object": "r7", "entry": "trips"}},
    ///     ],
    /// });
    /// let done = grid.txn(robots.name(), partition, &body, None).await?;
    /// println!("assigned: {}", done["branch"] == "then");
    /// # Ok(())
    /// # }
    /// ```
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
        self.txn_text(collection, partition, body.to_string(), rid).await
    }

    /// Like [`GridClient::txn`], with the body as JSON text. Use it if the numbers in a merge patch must keep
    /// their digits.
    ///
    /// # Errors
    /// As [`GridClient::put`].
    pub async fn txn_text(
        &self,
        collection: &CollectionName,
        partition: Partition,
        body: String,
        rid: Option<&str>,
    ) -> Result<Value> {
        let rid = rid.map_or_else(wire::generated_rid, str::to_owned);
        let (payload, before) = (Bytes::from(body), self.known_partitions(collection));
        let send = async |partition| {
            let key = self.options.keys.partition(Plane::Command, collection, partition);
            let body = Body { payload: Some(payload.clone()), encoding: JSON.into(), attachment: None };
            let request = Request { parameters: vec![("op", "txn".to_owned())], body, wait: Duration::ZERO };
            wire::json(&self.send(collection, key, request, &rid).await?)
        };
        let first = match send(partition).await {
            Err(error) if error.is_misdirected() => error,
            done => return done,
        };
        // Follow a repartition, if the caller chose the right partition of the earlier layout.
        let object = first_object(&payload).filter(|object| {
            before.is_some_and(|it| self.known_partitioner(collection).partition(object, it) == partition)
        });
        let Some((object, now)) = object.zip(self.known_partitions(collection)) else { return Err(first) };
        if Some(now) == before {
            return Err(first);
        }
        send(self.known_partitioner(collection).partition(&object, now))
            .await
            .map_err(|error| if error.is_misdirected() { first } else { error })
    }

    /// Sends a command on one key.
    pub(super) async fn command(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        request: Request,
        rid: &str,
    ) -> Result<Sample> {
        if !(1..=MAX_RID_BYTES).contains(&rid.len()) {
            return Err(ClientError::Invalid("invalid rid: must be 1 to 64 bytes".into()));
        }
        let partition = self.partition(collection, &key.object).await?;
        let is_batched = request.wait.is_zero() && self.priority == Priority::Data;
        let target = is_batched.then_some(Target { plane: Plane::Command, collection, partition, key });
        let key = self.options.keys.object(Plane::Command, collection, partition, key);
        self.send_to(target, collection, key, request, rid).await
    }

    /// Sends a command until its outcome is known.
    pub(super) async fn send(
        &self,
        collection: &CollectionName,
        key: KeyExpr<'static>,
        request: Request,
        rid: &str,
    ) -> Result<Sample> {
        self.send_to(None, collection, key, request, rid).await
    }

    async fn send_to(
        &self,
        target: Option<Target<'_>>,
        collection: &CollectionName,
        key: KeyExpr<'static>,
        request: Request,
        rid: &str,
    ) -> Result<Sample> {
        let Request { parameters, body, wait } = request;
        // The timeout lets a busy node skip a request that the client no longer waits for, instead of
        // processing both the request and its retry.
        let timeout = duration_text(self.options.attempt);
        let given = parameters.iter().map(|(name, value)| (*name, value.as_str()));
        let mut call = self.call(key, &Vec::from_iter(given.chain([("rid", rid), ("timeout", &timeout)])));
        (call.payload, call.encoding, call.attachment) = (body.payload, body.encoding, body.attachment);
        call.timeout += wait;
        let (collection, repeats) = (Some(collection.clone()), Repeats::Once);
        let question = Question { call, collection, rid: Some(rid.to_owned()), changes: true, repeats };
        if wait.is_zero() {
            return self.ask_about(target, &question).await;
        }
        Box::pin(self.with_timeouts(self.options.deadline + wait, self.options.attempt).ask(&question)).await
    }

    /// Returns a clone with another deadline and another timeout per attempt.
    #[must_use]
    pub fn with_timeouts(&self, deadline: Duration, attempt: Duration) -> Self {
        let mut client = self.clone();
        client.options = Arc::new(ClientOptions { deadline, attempt, keys: self.options.keys.clone() });
        client
    }
}

/// Returns the first object that the body of a transaction names.
fn first_object(body: &[u8]) -> Option<ObjectId> {
    let body = odgm_storage_base::json::parse(body).ok()?;
    ["if", "then", "else"].into_iter().find_map(|list| {
        // A check names its object directly. A step names it below the name of its operation.
        let first = &body[list][0];
        let mut candidates = std::iter::once(first).chain(first.as_object()?.values());
        ObjectId::parse(candidates.find_map(|candidate| candidate["object"].as_str())?).ok()
    })
}
