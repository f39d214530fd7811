//! The short way to a collection: keys are text such as `alice/email`, and what may be left out may be left out.

use std::fmt;
use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;

use super::{
    Acknowledged, ClientError, ClientOptions, Consistency, Found, GridClient, Lister, Put, PutCondition,
    Result, Selected, Watch,
};
use crate::object::id::NameError;
use crate::object::{CollectionName, ObjectKey};
use crate::protocol::parameters::duration_text;

/// Keys a page of a list.
const PAGE: usize = 1000;

impl GridClient {
    /// Connects to a node, `localhost:7447` for example. Close the [session](GridClient::session) before the program ends.
    ///
    /// # Errors
    /// When nothing answers there within 5 s.
    pub async fn connect(endpoint: &str) -> Result<Self> {
        GridClient::connect_as(endpoint, &Login::default()).await
    }

    /// The same to nodes with access control, or over TLS.
    ///
    /// # Errors
    /// When nothing answers there within 5 s, or at once when a certificate or the login is not accepted.
    pub async fn connect_as(endpoint: &str, login: &Login) -> Result<Self> {
        let endpoint = odgm_transport::endpoint::complete(endpoint)
            .map_err(|allowed| ClientError::Invalid(format!("{endpoint:?} is no endpoint: {allowed}")))?;
        let session =
            ZenohSession::open(&SessionOptions::client(vec![endpoint]).login(login), "client").await?;
        Ok(GridClient::new(session, ClientOptions::default()))
    }

    /// A collection by its name. Nothing is asked yet.
    ///
    /// # Errors
    /// When the name can't be one.
    pub fn collection(&self, name: &str) -> Result<Collection<'_>> {
        Ok(Collection { client: self, name: CollectionName::parse(name).map_err(invalid)? })
    }
}

/// A collection, through a client.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example() -> odgm_shard::client::Result<()> {
/// let grid = odgm_shard::client::GridClient::connect("localhost:7447").await?;
/// let users = grid.collection("users")?;
/// users.put("alice/email", "alice@example.org").await?;
/// users.put("alice/session", "4711").ttl(Duration::from_secs(60)).if_absent().await?;
/// if let Some(email) = users.get("alice/email").await? {
///     println!("{} at revision {}", String::from_utf8_lossy(&email.value), email.revision);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Collection<'a> {
    client: &'a GridClient,
    name: CollectionName,
}

impl<'a> Collection<'a> {
    /// Its name.
    pub fn name(&self) -> &CollectionName {
        &self.name
    }

    /// The value of a key; `None` when it has none.
    ///
    /// # Errors
    /// As [`GridClient::find`].
    pub async fn get(&self, key: &str) -> Result<Option<Found>> {
        self.client.find(&self.name, &parse(key)?, Consistency::Strongest).await
    }

    /// Sets a value, once this is awaited.
    pub fn put(&self, key: &str, value: impl Into<Bytes>) -> Change<'a, Put> {
        self.change(key, Put::value(value))
    }

    /// Deletes an object with its entries, or one entry, once this is awaited. What is absent is deleted already.
    pub fn delete(&self, key: &str) -> Change<'a, Delete> {
        self.change(key, Delete { if_revision: None })
    }

    /// Adds to a decimal integer, once this is awaited; the new value is in the answer. What is absent counts as 0.
    pub fn increment(&self, key: &str, by: i64) -> Change<'a, Increment> {
        self.change(key, Increment { by })
    }

    /// Sets a new time to live, once this is awaited; `None` is for ever.
    pub fn touch(&self, key: &str, ttl: Option<Duration>) -> Change<'a, Touch> {
        let ttl = ttl.map_or_else(|| "none".to_owned(), duration_text);
        self.change(key, Touch { ttl })
    }

    /// The objects and entries that match a pattern as zenoh has it, such as `**` or `alice/*`, with their values, page by
    /// page.
    pub fn list(&self, pattern: &str) -> Lister<'a> {
        self.client.list(Selected {
            collection: self.name.clone(),
            pattern: pattern.to_owned(),
            partition: None,
            values: true,
            consistency: Consistency::Strongest,
            page: PAGE,
            find: None,
        })
    }

    /// Changes of what matches a pattern, from now on.
    ///
    /// # Errors
    /// As [`GridClient::watch`].
    pub fn watch(&self, pattern: &str) -> Result<Watch> {
        self.client.watch(&self.name, pattern)
    }

    fn change<W>(&self, key: &str, what: W) -> Change<'a, W> {
        Change { collection: self.clone(), key: parse(key), what, rid: None }
    }
}

/// A change that happens when it is awaited.
#[must_use = "nothing changes before this is awaited"]
pub struct Change<'a, W> {
    collection: Collection<'a>,
    key: Result<ObjectKey>,
    what: W,
    rid: Option<String>,
}

impl<W: fmt::Debug> fmt::Debug for Change<'_, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {:?} in {}", self.what, self.key, self.collection.name)
    }
}

/// What [`Collection::delete`] does.
#[derive(Debug, Clone, Copy)]
pub struct Delete {
    if_revision: Option<u64>,
}

/// What [`Collection::increment`] does.
#[derive(Debug, Clone, Copy)]
pub struct Increment {
    by: i64,
}

/// What [`Collection::touch`] does.
#[derive(Debug, Clone)]
pub struct Touch {
    ttl: String,
}

impl<W> Change<'_, W> {
    /// The request id, 1 to 64 bytes. Another change with the same one within a minute gets this one's answer and does
    /// nothing: so a program that does not know whether it had asked may ask again. Without this, one is made up.
    pub fn rid(mut self, rid: impl Into<String>) -> Self {
        self.rid = Some(rid.into());
        self
    }
}

impl Change<'_, Put> {
    /// The key ends after this time.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.what.ttl = Some(duration_text(ttl));
        self
    }

    /// What the value is, as zenoh names it: `application/json`.
    pub fn encoding(mut self, encoding: impl Into<String>) -> Self {
        self.what.encoding = encoding.into();
        self
    }

    /// What is kept beside the value.
    pub fn attachment(mut self, attachment: impl Into<Bytes>) -> Self {
        self.what.attachment = Some(attachment.into());
        self
    }

    /// Only while the object has this revision; else `CONFLICT`.
    pub fn if_revision(self, revision: u64) -> Self {
        self.only_if(PutCondition::Revision(revision))
    }

    /// Only while the key has no value; else `EXISTS`.
    pub fn if_absent(self) -> Self {
        self.only_if(PutCondition::Absent)
    }

    /// Only while the key has a value; else `NOT_FOUND`.
    pub fn if_present(self) -> Self {
        self.only_if(PutCondition::Present)
    }
}

impl Change<'_, Put> {
    fn only_if(mut self, condition: PutCondition) -> Self {
        if self.what.condition != PutCondition::None {
            self.key = Err(ClientError::Invalid("a put takes one condition".to_owned()));
        }
        self.what.condition = condition;
        self
    }
}

impl Change<'_, Delete> {
    /// Only while the object has this revision; else `CONFLICT`.
    pub fn if_revision(mut self, revision: u64) -> Self {
        self.what.if_revision = Some(revision);
        self
    }
}

/// The key that a change is for, and who asks.
struct Target<'a> {
    client: &'a GridClient,
    collection: &'a CollectionName,
    key: &'a ObjectKey,
    rid: Option<&'a str>,
}

/// What a change asks of the client.
trait Command: Send {
    fn ask(self, of: Target<'_>) -> impl Future<Output = Result<Acknowledged>> + Send;
}

impl Command for Put {
    async fn ask(self, of: Target<'_>) -> Result<Acknowledged> {
        of.client.put(of.collection, of.key, self, of.rid).await
    }
}

impl Command for Delete {
    async fn ask(self, of: Target<'_>) -> Result<Acknowledged> {
        of.client.delete(of.collection, of.key, self.if_revision, of.rid).await
    }
}

impl Command for Increment {
    async fn ask(self, of: Target<'_>) -> Result<Acknowledged> {
        of.client.increment(of.collection, of.key, self.by, of.rid).await
    }
}

impl Command for Touch {
    async fn ask(self, of: Target<'_>) -> Result<Acknowledged> {
        of.client.touch(of.collection, of.key, &self.ttl, of.rid).await
    }
}

impl<'a, W: Command + 'a> IntoFuture for Change<'a, W> {
    type Output = Result<Acknowledged>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        async move {
            let Collection { client, name: collection } = &self.collection;
            self.what.ask(Target { client, collection, key: &self.key?, rid: self.rid.as_deref() }).await
        }
        .boxed()
    }
}

fn parse(key: &str) -> Result<ObjectKey> {
    key.parse().map_err(invalid)
}

fn invalid(refused: NameError) -> ClientError {
    ClientError::Invalid(refused.to_string())
}
