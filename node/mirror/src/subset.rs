//! The objects that a mirror or a sync covers: a whole collection, or the ids with a prefix.

use odgm_shard_client::{ClientError, Consistency, Found, GridClient};
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::KeyExpr;

use crate::problem::{At, Problem, Retry, Side};
use crate::stored::follows_promotion;

/// Leaves space in an id for the name of a collection and a suffix.
const MAX_PREFIX_BYTES: usize = 128;

/// Parses the prefix that selects the objects of a sync or a mirror.
///
/// # Errors
/// States the violated rule.
pub fn id_prefix(text: &str) -> Result<String, String> {
    if !(1..=MAX_PREFIX_BYTES).contains(&text.len()) {
        return Err(format!("must be a prefix of ids with 1 to {MAX_PREFIX_BYTES} bytes"));
    }
    ObjectId::parse(text)
        .map(|id| id.to_string())
        .map_err(|error| format!("a prefix of ids {}", error.reason))
}

#[derive(Debug, Clone)]
pub(crate) struct Subset {
    pub(crate) collection: CollectionName,
    /// Empty for the whole collection.
    pub(crate) prefix: String,
}

impl Subset {
    /// The prefix must have passed [`id_prefix`].
    pub(crate) fn new(collection: &CollectionName, prefix: Option<&str>) -> Self {
        Subset { collection: collection.clone(), prefix: prefix.unwrap_or_default().to_owned() }
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.prefix.is_empty()
    }

    pub(crate) fn pattern(&self) -> String {
        if self.is_whole() { "**".to_owned() } else { format!("{}$*/**", self.prefix) }
    }

    /// Returns the id of the record. It begins with the prefix, so that a role for the objects covers it too.
    pub(crate) fn id(&self) -> String {
        if self.is_whole() {
            self.collection.to_string()
        } else {
            format!("{}@{}", self.prefix, self.collection)
        }
    }

    /// Returns the key of the record, followed by a suffix.
    pub(crate) fn key(&self, suffix: &str) -> ObjectKey {
        (self.id() + suffix).parse().expect("a prefix leaves space for a collection and a suffix")
    }

    /// Returns `ROOT/{plane}/{collection}[/{prefix}]{suffix}`.
    pub(crate) fn key_under(
        &self,
        client: &GridClient,
        plane: &str,
        suffix: &str,
    ) -> Option<KeyExpr<'static>> {
        let Subset { collection, prefix } = self;
        let slash = if self.is_whole() { "" } else { "/" };
        KeyExpr::try_from(format!(
            "{}/{plane}/{collection}{slash}{prefix}{suffix}",
            client.options().keys.root()
        ))
        .ok()
    }

    /// Fails if the record of an overlapping subset exists. A role for a prefix can read the records of the longer
    /// ones, so at least the subset that contains the other fails. A failover ends the mirrors from before it.
    pub(crate) async fn check_overlap(
        &self,
        (client, side): (&GridClient, Side),
        records: &CollectionName,
        role: CollectionRole,
    ) -> Result<(), Problem> {
        if role == CollectionRole::Standby {
            return Ok(());
        }
        let has_ended = |found: &Found| role == CollectionRole::Promoted && !follows_promotion(&found.value);
        let shorter = self.prefix.char_indices().map(async |(length, _)| {
            let key = Subset::new(&self.collection, Some(&self.prefix[..length])).key("");
            let found = visible(client.find(records, &key, Consistency::Strongest).await);
            found.map(|found| found.filter(|found| length > 0 || !has_ended(found)).map(|_| key))
        });
        let shorter = futures_util::future::try_join_all(shorter).await.at(side)?;
        let mut others = Vec::from_iter(shorter.into_iter().flatten());
        let mut longer = client
            .collection(records.as_str())
            .at(side)?
            .list(&format!("{}$*@{}", self.prefix, self.collection));
        while let Some(page) = visible(longer.next_page().await).at(side)? {
            others.extend(page.objects.into_iter().map(|listed| listed.key));
        }
        let Some(other) = others.into_iter().find(|other| *other != self.key("")) else { return Ok(()) };
        let message = format!(
            "the objects overlap those of the {} {other}. Choose prefixes of which none begins with another. \
             If that one is no longer used, delete {records}/{other} in this cluster",
            side.command()
        );
        Err(side.problem(Retry::Never, &message))
    }
}

/// Treats what the login may not read as absent.
pub(crate) fn visible<T>(read: Result<Option<T>, ClientError>) -> Result<Option<T>, ClientError> {
    match read {
        Err(error) if error.code() == Some(Code::Forbidden) => Ok(None),
        read => read,
    }
}
