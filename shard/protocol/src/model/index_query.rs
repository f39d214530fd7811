//! Queries of a secondary index.

use std::ops::Bound;

use odgm_storage_base::IndexValue;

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
    let is_nested = text.trim_ascii_start().starts_with(['[', '{']);
    let json = if is_nested { None } else { odgm_storage_base::json::parse(text.as_bytes()).ok() };
    json.and_then(|json| IndexValue::of(&json)).unwrap_or_else(|| text.into())
}
