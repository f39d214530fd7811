//! Queries of a secondary index.

use std::ops::Bound;

use odgm_storage_base::IndexValue;

use super::fields;

/// Maximum size of an indexed value in its sortable form. Longer values are not indexed.
pub const MAX_INDEXED_BYTES: usize = 4096;

/// An index query, which selects the objects with a value within the bounds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexQuery {
    /// The name of the index.
    pub name: String,
    /// The lower bound.
    pub from: Bound<IndexValue>,
    /// The upper bound.
    pub to: Bound<IndexValue>,
}

/// Converts text to an index value: a JSON scalar if it parses as one, otherwise the text itself.
pub fn scalar(text: &str) -> IndexValue {
    scalar_at("", text).unwrap_or_else(|| text.into())
}

/// Returns the scalar at a JSON pointer, as a filter reads it.
pub fn scalar_at(pointer: &str, json: &str) -> Option<IndexValue> {
    IndexValue::of(&fields::read_one(pointer, json)?)
}
