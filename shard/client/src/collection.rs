//! A convenience API for collections. Keys are strings such as `alice/email`, or the own names of captured keys.
//! Options are builder methods.

use std::fmt;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_shard_protocol::model::{ClaimToken, Condition};
use odgm_shard_protocol::object::id::NameError;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::duration_text;

use super::names::Resolved;
use super::{
    Acknowledged, ClientError, Consistency, Edit, Found, GridClient, Lister, Put, Result, Selected, Watch,
};

/// Number of keys per page of a list.
const PAGE: usize = 1000;

impl GridClient {
    /// Returns a handle to the named collection. Sends no request. The handle can be moved into a task.
    ///
    /// # Errors
    /// Fails if the name is invalid.
    pub fn collection(&self, name: &str) -> Result<Collection<'static>> {
        let name = CollectionName::parse(name).map_err(invalid)?;
        Ok(Collection::new(self.clone(), name))
    }
}

/// A client's handle to a collection. A key is `object` or `object/entry`.
/// A write is durable once it returns.
///
/// ```no_run
/// use std::time::Duration;
///
/// use odgm::GridClient;
///
/// # async fn example() -> odgm::Result<()> {
/// let grid = GridClient::connect("localhost:7447").await?;
/// let users = grid.collection("users")?;
/// users.put("alice/email", "alice@example.org").await?;
/// users.put("alice/session", "4711").ttl(Duration::from_secs(60)).if_absent().await?;
/// if let Some(email) = users.get("alice/email").await? {
///     println!("{} at revision {}", String::from_utf8_lossy(&email.value), email.revision);
/// }
/// users.delete("alice").await?; // the object with both entries
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Collection<'a> {
    pub(super) client: Arc<GridClient>,
    pub(super) name: CollectionName,
    /// Nothing is borrowed; the parameter remains for programs that name it.
    lifetime: PhantomData<&'a ()>,
}

impl<'a> Collection<'a> {
    pub(super) fn new(client: GridClient, name: CollectionName) -> Self {
        Collection { client: Arc::new(client), name, lifetime: PhantomData }
    }

    /// Returns the name of the collection.
    pub fn name(&self) -> &CollectionName {
        &self.name
    }

    /// Returns the value of a key, or `None` if the key has no value.
    ///
    /// ```no_run
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// match robots.get("r7").await? {
    ///     Some(robot) => println!("{}", String::from_utf8_lossy(&robot.value)),
    ///     None => println!("r7 is unknown"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`GridClient::find`].
    pub async fn get(&self, key: &str) -> Result<Option<Found>> {
        let Resolved { key, earlier, .. } = self.client.resolve(&self.name, key).await?;
        match (self.client.find(&self.name, &key, Consistency::Strongest).await?, earlier) {
            (None, Some(earlier)) => {
                match Box::pin(self.client.find(&self.name, &earlier, Consistency::Strongest)).await {
                    Err(error) if error.code() == Some(Code::Forbidden) => Ok(None),
                    found => found,
                }
            }
            (found, _) => Ok(found),
        }
    }

    /// Returns the stored key of an own name, and any other key as it is. The methods of [`GridClient`] take stored keys.
    ///
    /// # Errors
    /// Fails if the name is invalid, or `@meta` does not reply.
    pub async fn stored_key(&self, name: &str) -> Result<ObjectKey> {
        Ok(self.client.resolve(&self.name, name).await?.key)
    }

    /// Sets a value when awaited.
    ///
    /// The returned [`Change`] takes a condition, a time to live, an encoding and a request id.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let put = robots.put("r7", r#"{"battery": 80}"#).encoding("application/json").await?;
    /// println!("stored at revision {}", put.revision);
    /// robots.put("r7/online", "yes").ttl(Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn put(&self, key: &str, value: impl Into<Bytes>) -> Change<'a, Put> {
        self.change(key, Put::value(value))
    }

    /// Deletes an object with its entries, or a single entry, when awaited. Deleting an absent key succeeds.
    ///
    /// ```no_run
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// robots.delete("r7/online").await?; // one entry
    /// robots.delete("r7").await?; // the value and all entries
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete(&self, key: &str) -> Change<'a, Delete> {
        self.change(key, Delete {})
    }

    /// Adds to a decimal integer when awaited; the reply contains the new value. An absent value counts as 0.
    ///
    /// ```no_run
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let trips = robots.increment("r7/trips", 1).await?;
    /// println!("trip number {}", String::from_utf8_lossy(&trips.value));
    /// # Ok(())
    /// # }
    /// ```
    pub fn increment(&self, key: &str, by: i64) -> Change<'a, Increment> {
        self.change(key, Increment { by })
    }

    /// Sets a new time to live when awaited. With `None`, the key never expires.
    pub fn touch(&self, key: &str, ttl: Option<Duration>) -> Change<'a, Touch> {
        let ttl = ttl.map_or_else(|| "none".to_owned(), duration_text);
        self.change(key, Touch { ttl })
    }

    /// Applies a JSON merge patch (RFC 7396) when awaited, atomically. An absent value is created.
    ///
    /// A `null` removes a field. Fields that the patch does not name keep their values.
    ///
    /// ```no_run
    /// use serde_json::json;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// robots.merge("r7", json!({"battery": 12, "error": null}).to_string()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn merge(&self, key: &str, patch: impl Into<Bytes>) -> Change<'a, Merge> {
        self.change(key, Merge { patch: patch.into(), ttl: None })
    }

    /// Lists the objects and entries that match a zenoh pattern such as `**` or `alice/*`, with their values,
    /// page by page. The own name of a series selects its samples.
    ///
    /// The returned [`Lister`] also filters, uses indexes and computes totals.
    ///
    /// ```no_run
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let mut list = robots.list("*");
    /// while let Some(page) = list.next_page().await? {
    ///     for robot in page.objects {
    ///         println!("{}: {}", robot.key, String::from_utf8_lossy(&robot.found.value));
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, pattern: &str) -> Lister<'a> {
        let selected = Selected {
            collection: self.name.clone(),
            pattern: pattern.to_owned(),
            partition: None,
            values: true,
            consistency: Consistency::Strongest,
            page: PAGE,
            find: None,
        };
        self.client.list(selected).with_own_names()
    }

    /// Watches future changes of the keys that match a pattern. This is a plain subscription, which misses
    /// the changes during a lost connection. Most programs need [`Collection::watch_from_now`] or
    /// [`Collection::watch_with_values`] instead.
    ///
    /// # Errors
    /// As [`GridClient::watch`].
    pub fn watch(&self, pattern: &str) -> Result<Watch> {
        self.client.watch_name(&self.name, pattern)
    }

    fn change<W>(&self, key: &str, what: W) -> Change<'a, W> {
        Change {
            collection: self.clone(),
            key: Ok(key.to_owned()),
            what,
            condition: Condition::None,
            rid: None,
        }
    }
}

/// A change that is sent when it is awaited.
///
/// # Conditions
///
/// A change accepts one condition. To update a key without overwriting the change of another client, read it,
/// write it with the revision that you read, and start again after `CONFLICT`:
///
/// ```no_run
/// use odgm::Code;
///
/// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
/// loop {
///     let Some(status) = robots.get("r7/status").await? else { break };
///     if status.value != "idle" {
///         break;
///     }
///     match robots.put("r7/status", "reserved").if_revision(status.revision).await {
///         Ok(_) => println!("r7 is ours"),
///         Err(error) if error.code() == Some(Code::Conflict) => continue,
///         Err(error) => return Err(error),
///     }
///     break;
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a change does nothing unless awaited"]
pub struct Change<'a, W> {
    collection: Collection<'a>,
    key: Result<String>,
    what: W,
    condition: Condition,
    rid: Option<String>,
}

impl<W: fmt::Debug> fmt::Debug for Change<'_, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {:?} in {}", self.what, self.key, self.collection.name)
    }
}

/// The operation of [`Collection::delete`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Delete {}

/// The operation of [`Collection::increment`].
#[derive(Debug, Clone, Copy)]
pub struct Increment {
    by: i64,
}

/// The operation of [`Collection::touch`].
#[derive(Debug, Clone)]
pub struct Touch {
    ttl: String,
}

/// The operation of [`Collection::merge`].
#[derive(Debug, Clone)]
pub struct Merge {
    patch: Bytes,
    ttl: Option<String>,
}

impl<W> Change<'_, W> {
    /// Applies the change only if the object has this revision; otherwise it fails with `CONFLICT`.
    pub fn if_revision(self, revision: u64) -> Self {
        self.only_if(Condition::Revision(revision))
    }

    /// Applies the change only if the object has this first revision, that is, if it was not deleted and
    /// created again; otherwise it fails with `CONFLICT`.
    pub fn if_created(self, created_revision: u64) -> Self {
        self.only_if(Condition::Created(created_revision))
    }

    /// Applies the change only if the key has no value; otherwise it fails with `EXISTS`. Not for a delete or
    /// a touch.
    pub fn if_absent(self) -> Self {
        self.only_if(Condition::Absent)
    }

    /// Applies the change only if the key has a value; otherwise it fails with `NOT_FOUND`.
    pub fn if_present(self) -> Self {
        self.only_if(Condition::Present)
    }

    /// Fails with `CONFLICT` unless the object has the claim with this [token](super::Claim::token). A worker records
    /// its progress in this way: the value that it writes is no new job.
    pub fn if_claim(self, token: u64) -> Self {
        self.only_if(Condition::Revision(ClaimToken(token).encode()))
    }

    fn only_if(mut self, condition: Condition) -> Self {
        if std::mem::replace(&mut self.condition, condition) != Condition::None {
            self.key = Err(ClientError::Invalid("a change accepts only one condition".to_owned()));
        }
        self
    }

    /// Sets the request id, 1 to 64 bytes. Another change with the same id within 45 s has no effect and
    /// receives this change's reply, so a program that is unsure whether it sent a request can safely send it
    /// again. By default an id is generated.
    pub fn rid(mut self, rid: impl Into<String>) -> Self {
        self.rid = Some(rid.into());
        self
    }
}

impl Change<'_, Put> {
    /// Makes the key expire after `ttl`.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.what.ttl = Some(duration_text(ttl));
        self
    }

    /// Sets the zenoh encoding of the value, such as `application/json`.
    pub fn encoding(mut self, encoding: impl Into<String>) -> Self {
        self.what.encoding = encoding.into();
        self
    }

    /// Sets an attachment, which is stored with the value.
    pub fn attachment(mut self, attachment: impl Into<Bytes>) -> Self {
        self.what.attachment = Some(attachment.into());
        self
    }
}

impl Change<'_, Merge> {
    /// Makes the key expire after `ttl`. By default its deadline is unchanged.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.what.ttl = Some(duration_text(ttl));
        self
    }
}

impl From<Put> for Edit {
    fn from(put: Put) -> Self {
        Edit::Put(put)
    }
}

impl From<Delete> for Edit {
    fn from(_: Delete) -> Self {
        Edit::Delete
    }
}

impl From<Increment> for Edit {
    fn from(increment: Increment) -> Self {
        Edit::Increment(increment.by)
    }
}

impl From<Touch> for Edit {
    fn from(touch: Touch) -> Self {
        Edit::Touch(touch.ttl)
    }
}

impl From<Merge> for Edit {
    fn from(Merge { patch, ttl }: Merge) -> Self {
        Edit::Merge { patch, ttl }
    }
}

impl<'a, W: Into<Edit> + Send + 'a> IntoFuture for Change<'a, W> {
    type Output = Result<Acknowledged>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let Collection { client, name, .. } = &self.collection;
            let (resolved, edit) = (client.resolve(name, &self.key?).await?, self.what.into());
            let is_put = matches!(edit, Edit::Put(_));
            if is_put {
                client.check_put(name, &resolved).await?;
            }
            let (key, hidden) =
                client.locate(name, resolved, is_put && self.condition == Condition::None).await?;
            let done = client.edit(name, &key, edit, self.condition, self.rid.as_deref()).await?;
            if let Some(hidden) = hidden {
                Box::pin(client.edit(name, &hidden, Edit::Delete, Condition::None, None)).await?;
            }
            Ok(done)
        }
        .boxed()
    }
}

pub(super) fn invalid(refused: NameError) -> ClientError {
    ClientError::Invalid(refused.to_string())
}
