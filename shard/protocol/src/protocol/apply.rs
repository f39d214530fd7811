//! The reply to a request that applies the description of a collection.

/// What a description has changed, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Applied {
    /// Whether the collection is new.
    pub created: bool,
    /// What was changed in an existing one.
    pub changes: Vec<FieldChange>,
    /// The changes that need a command.
    pub unapplied: Vec<FieldChange>,
}

/// A field in which a description differs from its collection.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct FieldChange {
    /// Its path, such as `limits.objects`.
    pub field: String,
    /// The value of the collection, or null.
    pub from: serde_json::Value,
    /// The value of the description, or null.
    pub to: serde_json::Value,
    /// Why it is not applied. Empty if it is.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// What applies it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}
