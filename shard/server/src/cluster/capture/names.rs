//! Lets users address captured keys by their own names.

use odgm_shard_protocol::object::ObjectKey;
use odgm_transport::{KeyExpr, canonize, intersects};

use super::mapping::Capture;
use super::spec::CaptureSpec;

/// No longer key can be stored.
const MAX_BYTES: usize = 1024;

/// Some or all of the keys that a collection captures.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CapturedNames {
    captures: Vec<Capture>,
    wanted: Option<KeyExpr<'static>>,
}

impl CapturedNames {
    /// Returns all keys of these captures.
    pub fn new(specs: &[CaptureSpec]) -> Self {
        CapturedNames { captures: specs.iter().filter_map(Capture::new).collect(), wanted: None }
    }

    /// Narrows the keys to a zenoh key expression. Returns `None` if it is invalid or matches no captured key.
    pub fn matching(&self, keys: &str) -> Option<Self> {
        let keys = canonize(keys.to_owned()).ok().filter(|keys| keys.len() <= MAX_BYTES)?;
        let captures: Vec<_> =
            self.captures.iter().filter(|capture| intersects(capture.keys(), &keys)).cloned().collect();
        (!captures.is_empty()).then_some(CapturedNames { captures, wanted: Some(keys) })
    }

    /// Returns how long the samples of a stored key are kept, if it belongs to a series.
    pub fn retention(&self, stored: &ObjectKey) -> Option<std::time::Duration> {
        self.captures.iter().find(|capture| capture.original_key(stored).is_some())?.series
    }

    /// Returns whether the keys are series.
    pub fn is_series(&self) -> bool {
        self.captures.iter().any(|capture| capture.series.is_some())
    }

    /// Returns whether the keys were narrowed.
    pub fn is_narrowed(&self) -> bool {
        self.wanted.is_some()
    }

    /// Returns the stored key, or for wildcards a pattern that includes all stored keys and possibly others. Returns
    /// `None` for a key that is too long to be stored.
    pub fn stored(&self) -> Option<String> {
        match (self.captures.as_slice(), &self.wanted) {
            ([capture], Some(keys)) if keys.contains('*') => Some(capture.pattern(keys)),
            ([capture], Some(key)) => capture.stored_key(key).map(|key| key.to_string()),
            _ => Some("**".to_owned()),
        }
    }

    /// Returns whether a stored key remains after narrowing.
    pub fn selects(&self, stored: &ObjectKey) -> bool {
        !self.is_narrowed() || self.name_of(stored).is_some()
    }

    /// Adds the own name of a stored key to its JSON object.
    pub fn named(&self, stored: &ObjectKey, mut json: serde_json::Value) -> serde_json::Value {
        if let Some(name) = self.name_of(stored) {
            json["captured_key"] = name.into();
        }
        json
    }

    /// Returns the own name of a stored key, if it is one of these keys.
    pub fn name_of(&self, stored: &ObjectKey) -> Option<String> {
        let name = self.captures.iter().find_map(|capture| capture.original_key(stored))?;
        self.wanted.as_ref().is_none_or(|wanted| intersects(wanted, &name)).then(|| name.to_string())
    }
}
