//! How the rows of a partition's indexes were derived from its values.
//!
//! Before cluster format 6, an index held what serde_json parses: a float could be its neighbor, and a value with one
//! undecodable field had no row. All replicas keep that rule until the same log position, and then convert the rows in
//! steps, during which the indexes stay usable.

use std::ops::Bound;

use odgm_shard_protocol::model::{IndexQuery, IndexSource, MAX_INDEXED_BYTES, scalar, scalar_at};
use odgm_shard_protocol::object::ObjectId;
use odgm_storage::data::index::{IndexValue, extract};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Numbers {
    #[default]
    Approximate,
    /// The rows are exact for the objects up to this one, and for those that were written since the conversion began.
    Converting(Option<ObjectId>),
    Exact,
}

impl Numbers {
    /// Returns the value under which a payload is added to an index.
    pub(super) fn indexed(&self, source: &IndexSource, payload: &[u8]) -> Option<IndexValue> {
        let text = std::str::from_utf8(payload).ok()?;
        let value = match (self, source) {
            (Numbers::Approximate, IndexSource::Path(pointer)) => extract(pointer, payload),
            (Numbers::Approximate, IndexSource::Entry(_)) => {
                let is_nested = text.trim_ascii_start().starts_with(['[', '{']);
                (!is_nested).then(|| extract("", payload)).flatten().or_else(|| Some(text.into()))
            }
            (_, IndexSource::Path(pointer)) => scalar_at(pointer, text),
            (_, IndexSource::Entry(_)) => Some(scalar(text)),
        };
        value.filter(|value| value.as_bytes().len() <= MAX_INDEXED_BYTES)
    }

    /// Returns a query with its bounds as the rows hold them, or `None` while the rows hold a bound in both forms.
    pub(super) fn query(&self, query: &IndexQuery) -> Option<IndexQuery> {
        let round = |bound: &Bound<IndexValue>| {
            bound.clone().map(|value| extract("", value.to_json().to_string().as_bytes()).unwrap_or(value))
        };
        let rounded =
            || IndexQuery { name: query.name.clone(), from: round(&query.from), to: round(&query.to) };
        match self {
            Numbers::Approximate => Some(rounded()),
            Numbers::Converting(_) => Some(rounded()).filter(|rounded| rounded == query),
            Numbers::Exact => Some(query.clone()),
        }
    }
}
