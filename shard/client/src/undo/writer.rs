//! Makes the writes of an undo, each only if its key is as the plan saw it.
//!
//! A condition can name only the revision of a whole object. When that has changed, the commit time of the key tells
//! whether the change was its own.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use odgm_shard_protocol::model::Condition;
use odgm_shard_protocol::model::file::{FILE_ENCODING, Manifest};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_shard_protocol::protocol::past::{Action, UndoStep};
use odgm_shard_protocol::protocol::reply::decode_txn;
use odgm_shard_protocol::protocol::{Body, Code, Plane};
use serde_json::json;

use crate::retry::Retry;
use crate::write::Request;
use crate::{ClientError, Consistency, Edit, GridClient, Put, Result, wire};

/// How long a partition may be unavailable.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// Number of objects in progress, and of the restored entries of each.
const CONCURRENCY: usize = 256;
/// Fewer entries are written by single commands, which share batches with those of other objects.
const MIN_TRANSACTION_STEPS: usize = 8;
/// Number of conflicts with the other keys of an object after which a key is left.
const ATTEMPTS: usize = 100;

pub(super) struct Writer<'a> {
    pub(super) client: &'a GridClient,
    pub(super) collection: &'a CollectionName,
    pub(super) incarnation: [u8; 16],
    /// When the steps had their times to live.
    pub(super) planned: Instant,
}

/// An object whose steps may continue in the next page.
#[derive(Debug, Clone)]
pub(super) struct Continued {
    object: ObjectId,
    planned_revision: u64,
    undisturbed: Option<u64>,
}

/// The result of the steps of a page.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) done: Vec<(ObjectKey, Action)>,
    /// The steps of the objects that a quota has refused, with the last refusal.
    pub(super) refused: Option<(Vec<UndoStep>, ClientError)>,
    pub(super) last: Option<Continued>,
}

impl Writer<'_> {
    pub(super) async fn write(&self, steps: &[UndoStep], continued: Option<&Continued>) -> Result<Written> {
        let objects = Vec::from_iter(steps.chunk_by(|one, next| one.object == next.object));
        let writes = Vec::from_iter(objects.iter().map(|steps| self.object(steps, continued)));
        let mut results = stream::iter(writes).buffered(CONCURRENCY);
        let mut written = Written::default();
        for steps in &objects {
            match results.next().await {
                Some(Err(error)) if error.code() == Some(Code::Quota) => {
                    written.refused.get_or_insert_with(|| (Vec::new(), error)).0.extend_from_slice(steps);
                }
                result => {
                    let (done, last) = result.transpose()?.unzip();
                    written.done.extend(done.into_iter().flatten());
                    written.last = last;
                }
            }
        }
        Ok(written)
    }

    async fn object(
        &self,
        steps: &[UndoStep],
        continued: Option<&Continued>,
    ) -> Result<(Vec<(ObjectKey, Action)>, Continued)> {
        let (object, planned_revision) = (steps[0].object.clone(), steps[0].revision);
        let continued = continued.filter(|it| it.object == object && it.planned_revision == planned_revision);
        let mut undisturbed = continued.map_or(Some(planned_revision), |it| it.undisturbed);
        let (entries, own) = steps.split_at(steps.partition_point(|step| step.entry.is_some()));
        // Restores come first, so that an object does not disappear in between.
        let (restores, mut others): (Vec<_>, Vec<_>) =
            entries.iter().partition(|step| step.action == Action::Restore);
        let mut done = Vec::new();
        if let Some(revision) =
            Box::pin(self.transaction([&restores[..], &others].concat(), undisturbed)).await
        {
            undisturbed = Some(revision);
            done.extend(entries.iter().map(|step| (step.key(), step.action)));
            others.clear();
        } else if !restores.is_empty() {
            undisturbed = None;
            if continued.is_none() && planned_revision > 0 && Box::pin(self.is_gone(&object)).await? {
                done.extend(restores.iter().map(|step| (step.key(), Action::Changed)));
            } else {
                let restoring = Vec::from_iter(
                    restores.into_iter().map(|step| async move { self.key(step, &mut None).await }),
                );
                done = stream::iter(restoring).buffered(CONCURRENCY).try_collect().await?;
            }
        }
        others.extend(own);
        for step in others {
            done.push(self.key(step, &mut undisturbed).await?);
        }
        Ok((done, Continued { object, planned_revision, undisturbed }))
    }

    /// Tries to write many entries of an undisturbed object at once, and returns its new revision. A transaction has
    /// no attachments, and needs the permission for the whole partition.
    async fn transaction(&self, mut steps: Vec<&UndoStep>, undisturbed: Option<u64>) -> Option<u64> {
        steps.retain(|step| step.action.writes());
        let (object, revision) = (&steps.get(MIN_TRANSACTION_STEPS - 1)?.object, undisturbed?);
        let mut then = Vec::new();
        for step in &steps {
            then.push(match self.edit(step)? {
                Edit::Put(Put { attachment: Some(_), .. }) => return None,
                Edit::Put(Put { encoding, ttl, .. }) => json!({"put": {
                    "object": object, "entry": step.entry, "value": {"base64": step.payload}, "encoding": encoding, "ttl": ttl,
                }}),
                _ => json!({"delete": {"object": object, "entry": step.entry}}),
            });
        }
        let payload = json!({"if": [{"object": object, "revision": revision}], "then": then}).to_string();
        let body = Body { payload: Some(payload.into()), ..Body::default() };
        let request = Request { parameters: vec![("op", "txn".to_owned())], body, wait: Duration::ZERO };
        let Writer { client, collection, incarnation, .. } = *self;
        let key = client.options.keys.partition(
            Plane::Command,
            collection,
            client.partition(collection, object).await.ok()?,
        );
        let reply = client
            .send(collection, key, request.in_incarnation(incarnation), &wire::generated_rid())
            .await
            .ok()?;
        decode_txn(&reply).filter(|done| done.then).map(|done| done.revision)
    }

    async fn is_gone(&self, object: &ObjectId) -> Result<bool> {
        let (own, mut retry) = (ObjectKey { object: object.clone(), entry: None }, Retry::copy(MAX_OUTAGE));
        loop {
            match self.client.get(self.collection, &own, Consistency::Strongest).await {
                Ok(_) => return Ok(false),
                Err(ClientError::Refused(refused)) if refused.code == Code::NotFound => {
                    return Ok(refused.facts.get("entries").is_some_and(|entries| entries == 0));
                }
                Err(error) => retry.after_error(error).await?,
            }
        }
    }

    /// `undisturbed` is the revision of the object, as long as no other client is known to have changed it.
    async fn key(&self, step: &UndoStep, undisturbed: &mut Option<u64>) -> Result<(ObjectKey, Action)> {
        let (key, mut retry) = (step.key(), Retry::copy(MAX_OUTAGE));
        while step.action.writes() {
            match Box::pin(self.attempts(step, &key, undisturbed)).await {
                Ok(action) => return Ok((key, action)),
                Err(error) if error.code() == Some(Code::Locked) => return Ok((key, Action::Held)),
                Err(error) => retry.after_error(error).await?,
            }
        }
        Ok((key, step.action))
    }

    /// Safe to repeat after an unknown outcome, because a key that has the planned value counts as written.
    async fn attempts(
        &self,
        step: &UndoStep,
        key: &ObjectKey,
        undisturbed: &mut Option<u64>,
    ) -> Result<Action> {
        let is_restore = step.action == Action::Restore;
        let mut condition =
            if is_restore { Some(Condition::Absent) } else { undisturbed.take().map(Condition::Revision) };
        for attempt in 0..ATTEMPTS {
            if let Some(condition) = condition {
                let Some(edit) = self.edit(step) else { return Ok(Action::Expired) };
                if self.lacks_chunks(step).await? {
                    break;
                }
                let collection = (self.collection, self.incarnation);
                match self.client.edit_in(collection, key, edit, condition, wire::generated_rid()).await {
                    Err(error) if matches!(error.code(), Some(Code::Conflict | Code::Exists)) => {}
                    written => {
                        *undisturbed = (attempt == 0 && !is_restore).then_some(written?.revision);
                        return Ok(step.action);
                    }
                }
            }
            let found = match self.client.find(self.collection, key, Consistency::Strongest).await? {
                Some(found) if found.timestamp.is_some_and(|at| at.time == step.committed) => found,
                Some(found) if step.action != Action::Delete && found.value == step.payload.0 => {
                    return Ok(step.action);
                }
                None if step.action == Action::Delete => return Ok(step.action),
                _ => break,
            };
            if step.action == Action::Delete && key.entry.is_none() && self.has_entries(key).await? {
                return Ok(Action::HasEntries);
            }
            condition = Some(Condition::Revision(found.revision));
        }
        Ok(Action::Changed)
    }

    /// Returns `None` if the value has expired since the plan was made.
    fn edit(&self, step: &UndoStep) -> Option<Edit> {
        if step.action == Action::Delete {
            return Some(Edit::Delete);
        }
        let ttl = match step.ttl_ms {
            Some(ms) => Some(duration_text(Duration::from_millis(ms).checked_sub(self.planned.elapsed())?)),
            None => None,
        };
        let (encoding, attachment) = (step.encoding.clone(), step.attachment.clone().map(|it| it.0));
        Some(Edit::Put(Put { encoding, attachment, ttl, ..Put::value(step.payload.0.clone()) }))
    }

    /// The upkeep may have removed the chunks of an earlier version since the plan was made.
    async fn lacks_chunks(&self, step: &UndoStep) -> Result<bool> {
        let is_file = step.entry.is_none() && step.encoding == FILE_ENCODING;
        let Some(Ok(manifest)) = is_file.then(|| Manifest::parse(&step.payload.0)) else { return Ok(false) };
        Ok(!self.client.missing_chunks(self.collection, &step.object, &manifest).await?.is_empty())
    }

    async fn has_entries(&self, object: &ObjectKey) -> Result<bool> {
        let shard = (self.collection, self.client.partition(self.collection, &object.object).await?);
        let first = ["keys", "limit"].map(|name| (name.to_owned(), "1".to_owned())).into();
        Ok(self.client.list_raw(shard, &format!("{object}/*"), &first).await?.1.count > 0)
    }
}
