//! The path of a request as a key, and its query string as parameters.

use std::collections::BTreeMap;

use axum::http::Uri;
use odgm_shard::object::{CollectionName, ObjectId, Partition};
use odgm_shard::protocol::{Code, Keys, PartitionChunk, Plane, Refusal, parameters};
use odgm_transport::KeyExpr;

use super::error::{HttpError, Result};

/// The decoded parameters of a request.
pub(super) type Parameters = BTreeMap<String, String>;

/// What a path addresses.
#[derive(Debug)]
pub(super) enum Target {
    Objects(Objects),
    Meta(KeyExpr<'static>),
    Admin(KeyExpr<'static>),
}

/// Keys of one collection.
#[derive(Debug, Clone)]
pub(super) struct Objects {
    pub(super) plane: Plane,
    pub(super) collection: CollectionName,
    /// `None` for `*`.
    pub(super) partition: Option<Partition>,
    /// The chunks after the partition; empty for a command on the partition itself.
    pub(super) pattern: String,
}

impl Target {
    /// Returns `None` if the path is not below the root.
    pub(super) fn parse(keys: &Keys, uri: &Uri) -> Result<Option<Target>> {
        let path = parameters::percent_decode(uri.path());
        let path = path.ok_or_else(|| invalid("the path is not percent-encoded UTF-8"))?;
        let Some(below) = path.strip_prefix(&format!("/{}/", keys.root())) else { return Ok(None) };
        let (first, rest) = below.split_once('/').unwrap_or((below, ""));
        let (plane, path) = match first {
            "@admin" => return Ok(Some(Target::Admin(keys.admin(&[rest])?))),
            "@meta" => return Ok(Some(Target::Meta(keys.meta(&collection(rest)?)))),
            "@cmd" => (Plane::Command, rest),
            "@ev" => (Plane::Event, rest),
            "@near" => (Plane::Near, rest),
            _ => (Plane::Data, below),
        };
        let mut chunks = path.splitn(3, '/');
        let collection = collection(chunks.next().unwrap_or_default())?;
        let (partition, pattern) = match (chunks.next().unwrap_or_default(), chunks.next()) {
            ("**", None) => (None, "**"),
            ("*", pattern) => (None, pattern.unwrap_or_default()),
            (number, pattern) => {
                let partition = number.parse().map_err(|_| invalid(SHAPE))?;
                (Some(Partition(partition)), pattern.unwrap_or_default())
            }
        };
        Ok(Some(Target::Objects(Objects { plane, collection, partition, pattern: pattern.to_owned() })))
    }
}

const SHAPE: &str =
    "the collection must be followed by a partition number or *, and an object: /odgm/default/*/alice";

impl Objects {
    /// Returns the key that a zenoh client would use for the same request.
    pub(super) fn key(&self, keys: &Keys) -> Result<KeyExpr<'static>> {
        let chunk = self.partition.map_or(PartitionChunk::Any, PartitionChunk::Concrete);
        match (self.pattern.as_str(), self.plane, self.partition) {
            ("", Plane::Command, Some(partition)) => {
                Ok(keys.partition(self.plane, &self.collection, partition))
            }
            ("", Plane::Command, None) => Err(invalid("a transaction or claim needs a partition number")),
            ("", ..) => Err(invalid(SHAPE)),
            (pattern, ..) => Ok(keys.matching(self.plane, &self.collection, chunk, pattern)?),
        }
    }

    pub(super) fn has_wildcard(&self) -> bool {
        self.pattern.contains('*')
    }

    /// Returns the object, if all keys belong to one.
    pub(super) fn object(&self) -> Option<ObjectId> {
        ObjectId::parse(self.pattern.split('/').next()?).ok()
    }
}

/// Parses a query string. Pairs are separated by `&` or `;`, and `+` is a space, as in HTML forms.
pub(super) fn parse_parameters(uri: &Uri) -> Result<Parameters> {
    Ok(parameters::pairs(&uri.query().unwrap_or_default().replace('&', ";").replace('+', "%20"))?)
}

fn collection(name: &str) -> Result<CollectionName> {
    if name.contains('*') {
        return Err(invalid("a request over HTTP must name its collection"));
    }
    Ok(CollectionName::parse(name).map_err(Refusal::from)?)
}

fn invalid(message: &str) -> HttpError {
    HttpError::new(Code::InvalidKey, message)
}
