//! Determines the source of a configuration value, for error messages.

use figment::Figment;
use figment::value::Value;

use super::ConfigError;
use super::document::Document;
use super::error::{at, dotted, explain, is_unknown_key, json};
use super::placeholders::Expansions;
use super::secret::{hidden, hidden_if_misplaced, shown_path};

/// The merged layers and the configuration file.
pub(super) struct Provenance<'a> {
    figment: &'a Figment,
    merged: Option<Value>,
    file: Option<&'a Document>,
    expansions: &'a Expansions,
}

impl<'a> Provenance<'a> {
    pub(super) fn new(figment: &'a Figment, file: Option<&'a Document>, expansions: &'a Expansions) -> Self {
        Provenance { figment, merged: figment.find_value("").ok(), file, expansions }
    }

    /// Builds an error for a key that was deserialized successfully.
    pub(super) fn error(&self, path: &[String], problem: String) -> ConfigError {
        self.error_showing(path, problem, |value| hidden(path, value))
    }

    /// Converts a serde error.
    pub(super) fn refused(&self, error: &figment::Error) -> ConfigError {
        let (path, problem) = explain(error);
        self.error_showing(&path, problem, |value| hidden_if_misplaced(&path, value, is_unknown_key(error)))
    }

    fn error_showing(
        &self,
        path: &[String],
        problem: String,
        shown: impl Fn(&Value) -> Value,
    ) -> ConfigError {
        let found = self.find(path);
        // A default value inside a list has no source of its own, so report the source of the list.
        let source = (0..=path.len())
            .rev()
            .filter_map(|len| self.find(&path[..len]))
            .find_map(|value| self.figment.get_metadata(value.tag()))
            .map(|metadata| metadata.name.to_string());
        let file = self.file.filter(|file| file.source() == source.as_deref());
        let source = file.map_or(source, |file| file.place(path));
        let value = found.map(|value| json(&shown(&self.expansions.restore(path, value))));
        ConfigError {
            key: dotted(&shown_path(path)),
            value,
            source,
            problem: self.expansions.conceal(problem),
        }
    }

    fn find(&self, path: &[String]) -> Option<&Value> {
        at(self.merged.as_ref()?, path)
    }
}
