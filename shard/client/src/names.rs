//! Resolves the own names of captured keys by the description of their collection.
//!
//! Clients before version 0.5 stored a name of two parts as an object and an entry. Such a key stands in for the
//! captured one until that has a value, and is deleted with the next write of that.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::model::naming::{earlier_key, resolve};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage_base::unpoisoned::Unpoisoned;
use tokio::sync::oneshot;

use super::known_captures::{Captures, Waiter};
use super::{ClientError, Consistency, GridClient, Result, Watch};

/// The cluster format from which a put on a series stores a sample.
const NAMED_SAMPLES: u32 = 8;
/// The interval at which a watch asks for the captures of a collection that is missing or unreachable.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
const NO_NAMED_SAMPLES: &str =
    "the key is a series, and a put adds a sample only once the upgrade to version 0.5 is finalized";

/// Where a watch receives its replacement. Without one, it goes on as it is.
type Replacement = Arc<Mutex<Option<oneshot::Sender<Result<Watch>>>>>;

/// What a name means.
pub(super) struct Resolved {
    pub(super) key: ObjectKey,
    /// Where an earlier client would have stored it.
    pub(super) earlier: Option<ObjectKey>,
    is_series: bool,
}

impl Resolved {
    /// Returns `None` unless the name is an own name.
    fn of(collection: &CollectionName, captures: &Captures, name: &str) -> Option<Self> {
        let Captures { namings, is_series, .. } = captures;
        let key = resolve(collection, namings, name)?;
        Some(Resolved { key, earlier: earlier_key(collection, namings, name), is_series: *is_series })
    }

    /// Returns the keys that change when the name does. For a series, those are its samples.
    pub(super) fn pattern(&self) -> String {
        format!("{}{}", self.key, if self.is_series { "/*" } else { "" })
    }
}

fn may_be_captured(name: &str) -> bool {
    name.contains('/') && odgm_transport::keyexpr::new(name).is_ok() && !name.contains('*')
}

impl GridClient {
    pub(super) async fn resolve(&self, collection: &CollectionName, name: &str) -> Result<Resolved> {
        let literal = name.parse::<ObjectKey>().map_err(|refused| ClientError::Invalid(refused.to_string()));
        if may_be_captured(name)
            && let Some(resolved) = Box::pin(self.captured(collection, name, literal.is_ok())).await?
        {
            return Ok(resolved);
        }
        Ok(Resolved { key: literal?, earlier: None, is_series: false })
    }

    /// Returns the stored keys for a pattern, which may be an own name.
    pub(super) async fn resolve_pattern(&self, collection: &CollectionName, pattern: &str) -> Result<String> {
        match self.resolve(collection, pattern).await {
            Err(ClientError::Invalid(_)) => Ok(pattern.to_owned()),
            resolved => resolved.map(|it| it.pattern()),
        }
    }

    /// Watches a pattern, which may be an own name. Until the captures are known, the watch takes it for stored keys.
    pub(super) fn watch_name(&self, collection: &CollectionName, name: &str) -> Result<Watch> {
        if !may_be_captured(name) {
            return self.watch(collection, name);
        }
        let (sender, replacement) = oneshot::channel();
        let sender = Arc::new(Mutex::new(Some(sender)));
        let waiter = self.replacing_watch(collection.clone(), name.to_owned(), sender.clone());
        if let Some(known) = self.captures.get_or_wait(collection, &waiter) {
            let stored = Resolved::of(collection, &known, name).as_ref().map(Resolved::pattern);
            return self.watch(collection, stored.as_deref().unwrap_or(name));
        }
        let mut watch = self.watch(collection, name)?;
        watch.replacement = Some(replacement);
        let (client, collection) = (self.clone(), collection.clone());
        let fetch = async move {
            let _waiter = waiter;
            let is_awaited = || sender.lock().unpoisoned().as_ref().is_some_and(|it| !it.is_closed());
            let is_passing =
                |error: ClientError| error.is_outage() || error.code() == Some(Code::NoCollection);
            while is_awaited() && client.meta(&collection).await.is_err_and(is_passing) {
                tokio::time::sleep(WATCH_PAUSE).await;
            }
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.closing.clone().run_until_cancelled_owned(Box::pin(fetch)));
        }
        Ok(watch)
    }

    /// Returns a waiter that sends the watch of the stored key if the name turns out to be an own name. It subscribes before
    /// this client can write to that key.
    fn replacing_watch(&self, collection: CollectionName, name: String, sender: Replacement) -> Arc<Waiter> {
        let client = self.clone();
        Arc::new(move |captures| {
            let stored =
                Resolved::of(&collection, captures, &name).map(|it| it.pattern()).filter(|it| *it != name);
            let sender = sender.lock().unpoisoned().take();
            if let Some((sender, stored)) = sender.zip(stored) {
                drop(sender.send(client.watch(&collection, &stored)));
            }
        })
    }

    /// Like [`GridClient::resolve_pattern`], but returns the earlier key of a name if a read finds that.
    pub(super) async fn locate_pattern(&self, collection: &CollectionName, pattern: &str) -> Result<String> {
        let resolved = match self.resolve(collection, pattern).await {
            Err(ClientError::Invalid(_)) => return Ok(pattern.to_owned()),
            resolved => resolved?,
        };
        let (stored, earlier) = (resolved.pattern(), resolved.earlier.clone());
        let (key, _) = self.locate(collection, resolved, false).await?;
        Ok(earlier.filter(|earlier| *earlier == key).map_or(stored, |earlier| earlier.to_string()))
    }

    /// Returns the key to write, and the earlier key if that is to be deleted afterwards. Unless the write `replaces` the
    /// value, it goes to the key that a read finds.
    pub(super) async fn locate(
        &self,
        collection: &CollectionName,
        resolved: Resolved,
        replaces: bool,
    ) -> Result<(ObjectKey, Option<ObjectKey>)> {
        let Resolved { key, earlier: Some(earlier), .. } = resolved else { return Ok((resolved.key, None)) };
        if !self.has_value(collection, &earlier).await? {
            return Ok((key, None));
        }
        Ok(if replaces || self.has_value(collection, &key).await? {
            (key, Some(earlier))
        } else {
            (earlier, None)
        })
    }

    /// Fails for the name of a series unless all nodes turn its put into a sample.
    pub(super) async fn check_put(&self, collection: &CollectionName, resolved: &Resolved) -> Result<()> {
        let lacks_samples = || resolved.is_series && self.formats.load(Ordering::Relaxed) < NAMED_SAMPLES;
        if lacks_samples() && Box::pin(self.meta(collection)).await.map(|_| lacks_samples())? {
            return Err(ClientError::Refused(Refusal::new(Code::Unsupported, NO_NAMED_SAMPLES)));
        }
        Ok(())
    }

    async fn has_value(&self, collection: &CollectionName, key: &ObjectKey) -> Result<bool> {
        match Box::pin(self.find(collection, key, Consistency::Strongest)).await {
            Err(error) if error.code() == Some(Code::Forbidden) => Ok(false),
            found => Ok(found?.is_some()),
        }
    }

    /// Waits for the metadata only if it is unknown, or the name would be refused.
    async fn captured(
        &self,
        collection: &CollectionName,
        name: &str,
        is_key: bool,
    ) -> Result<Option<Resolved>> {
        let find = |known: Captures| Resolved::of(collection, &known, name);
        if let Some((known, is_due)) = self.captures.get(collection) {
            if is_due {
                let (client, collection) = (self.clone(), collection.clone());
                tokio::spawn(async move {
                    drop(client.closing.run_until_cancelled(Box::pin(client.meta(&collection))).await)
                });
            }
            match find(known) {
                None if !is_key => {}
                found => return Ok(found),
            }
        }
        match self.meta(collection).await {
            Err(error) if !is_key && error.code() == Some(Code::NoCollection) => Ok(None),
            meta => meta.map(|_| self.captures.get(collection).and_then(|(known, _)| find(known))),
        }
    }
}
