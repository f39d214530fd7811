//! One layer of a configuration: the file, an environment variable or a `--set`.
//!
//! Variables and flags are strings. The type of the default value determines whether a string is parsed as a
//! number, a list or a name, so `ODGM_NODE__NAME=7` is a name.

use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use odgm_transport::settings::ZenohSettings;

use super::document::Document;
use super::error::dotted;
use super::placeholders::Placeholders;
use super::secret::shown_path;
use super::{ConfigError, ConfigErrors, slips};

pub(super) const PREFIX: &str = "ODGM_";

pub(super) fn unreadable(source: String, problem: String) -> ConfigError {
    ConfigError { key: String::new(), value: None, source: Some(source), problem }
}

/// A tree and the name of its source.
pub(super) struct Layer {
    source: String,
    tree: Dict,
    /// Whether the layer was one string, rather than the file.
    is_text: bool,
}

impl Layer {
    pub(super) fn file(
        file: &Document,
        shape: &Value,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigErrors> {
        let (source, mut blank) = (file.source().unwrap_or_default().to_owned(), Vec::new());
        let tree = without_nulls(file.tree().clone(), Some(shape), "", &mut blank);
        let files = blank.iter().filter(|key| key.ends_with("_file") || *key == "trust_localhost");
        warnings.extend(files.map(|key| format!("{key} has no value in {source}, so its default applies")));
        match tree {
            Some(Value::Dict(_, tree)) => Ok(Layer { source, tree, is_text: false }),
            _ => Err(unreadable(source, "must be a map of keys".to_owned()).into()),
        }
    }

    /// Returns `None` for a variable that is not for this program. Kubernetes sets variables with the prefix for
    /// services, and so may users.
    pub(super) fn variable(name: &str, value: &str, shape: &Value) -> Option<Self> {
        let key = name.strip_prefix(PREFIX).filter(|_| !slips::is_service_link(name, value))?;
        // Earlier versions reject the full name, which would prevent a rollback. They ignore the short one.
        let key = if key == "UPGRADE" { "CLUSTER__UPGRADE" } else { key };
        let path: Vec<String> = key.split("__").map(str::to_ascii_lowercase).collect();
        let layer = Layer::single(format!("environment variable {name}"), &path, value, shape);
        // `access` has no default, and ignoring it would leave the port open.
        (path.len() > 1 || path[0] == "access" || layer.fits(shape)).then_some(layer)
    }

    pub(super) fn expanded(
        mut self,
        placeholders: &mut Placeholders,
        shape: &Value,
    ) -> Result<Self, ConfigError> {
        // Without a default, the type is unknown. Numbers may be quoted anyway.
        let convert = |path: &[String], text: &str| match (shape_at(shape, path), text.parse::<bool>()) {
            (None, Ok(truth)) => truth.into(),
            (None, _) if path[0] != "zenoh" => text.into(),
            (default, _) => value_like(default, text),
        };
        for (name, value) in &mut self.tree {
            placeholders.expand(std::slice::from_ref(name), value, &convert).map_err(|(path, problem)| {
                ConfigError { key: dotted(&shown_path(&path)), ..unreadable(self.source.clone(), problem) }
            })?;
        }
        Ok(self)
    }

    /// Overrides the earlier layers. zenoh's keys are normalized first, so that they override in any notation.
    pub(super) fn merge_into(
        mut self,
        earlier: Figment,
        warnings: &mut Vec<String>,
    ) -> Result<Figment, ConfigErrors> {
        if let Some(Value::Dict(_, zenoh)) = self.tree.get_mut("zenoh")
            && let Some(config) = zenoh.get_mut("config")
            && let Ok(serde_json::Value::Object(given)) = serde_json::to_value(&*config)
        {
            let settings = ZenohSettings::new(&given);
            if let Some((key, problem)) = settings.fault() {
                let key = format!("zenoh.config.{}", key.replace('/', "."));
                return Err(ConfigError { key, ..unreadable(self.source, problem.to_owned()) }.into());
            }
            *config = Value::serialize(settings.tree()).expect("JSON has only plain values");
        }
        let (tree, is_empty) = (Value::from(self.tree.clone()), |value: &Value| {
            matches!(value, Value::Empty(..)) || value.as_str() == Some("")
        });
        for key in ["http.token_file", "http.certificate_file", "cluster.secret_file", "zenoh.config"] {
            // In the file, `''` is deliberate. Elsewhere it is often a variable that a template left empty.
            if self.is_text && tree.find_ref(key).is_some_and(is_empty) {
                warnings.push(format!("{key} is turned off by the empty value of {}", self.source));
            }
        }
        Ok(earlier.merge(self))
    }

    /// Whether the variable may be intended for this program: its first key exists and its value has the
    /// right shape.
    fn fits(&self, shape: &Value) -> bool {
        self.tree.iter().all(|(key, value)| match shape_at(shape, std::slice::from_ref(key)) {
            Some(Value::Dict(..)) => matches!(value, Value::Dict(..)),
            known => known.is_some(),
        })
    }

    /// Creates a layer with a single value at a path.
    pub(super) fn single(source: String, path: &[String], text: &str, shape: &Value) -> Self {
        // As YAML, a password could lose a part that looks like a comment. Quotes are still removed.
        let is_password = path.last().is_some_and(|key| key == "password") && !text.starts_with(['"', '\'']);
        let leaf = if is_password { Value::from(text) } else { value_like(shape_at(shape, path), text) };
        let tree =
            path.iter().rev().fold(leaf, |value, step| Value::from(Dict::from([(step.clone(), value)])));
        // Splitting a string always yields at least one segment.
        let tree = match tree {
            Value::Dict(_, tree) => tree,
            _ => Dict::new(),
        };
        Layer { source, tree, is_text: true }
    }
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.source.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Profile::Default.collect(self.tree.clone()))
    }
}

pub(super) fn shape_at<'a>(shape: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(shape, |value, step| match value {
        Value::Dict(_, dict) => dict.get(step),
        _ => None,
    })
}

/// Parses a string as a value of the same type as the default.
pub(super) fn value_like(default: Option<&Value>, text: &str) -> Value {
    let yaml = || match yaml_serde::from_str::<yaml_serde::Value>(text) {
        Ok(yaml) => Value::serialize(&yaml).unwrap_or_else(|_| Value::from(text)),
        Err(_) => Value::from(text),
    };
    match default {
        Some(Value::String(..)) => Value::from(text),
        Some(Value::Array(..)) if !text.trim_start().starts_with('[') => match yaml() {
            list @ Value::Array(..) => list,
            _ => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                Value::from(items.map(Value::from).collect::<Vec<_>>())
            }
        },
        _ => yaml(),
    }
}

/// A known key without a value is treated as unset, and added to `blank`. An unknown one is kept, to be rejected: it
/// may be misspelled, or be `{key=value}`, which YAML reads as one key. So is any key of `access`, which has no
/// defaults, because a setting intended to restrict a port must not leave it open.
fn without_nulls(value: Value, default: Option<&Value>, key: &str, blank: &mut Vec<String>) -> Option<Value> {
    match (value, default) {
        (Value::Empty(..), Some(_)) => {
            blank.push(key.to_owned());
            None
        }
        (Value::Dict(tag, dict), Some(Value::Dict(_, defaults))) => {
            let kept = dict.into_iter().filter_map(|(name, value)| {
                let value = without_nulls(value, defaults.get(&name), &name, blank)?;
                Some((name, value))
            });
            Some(Value::Dict(tag, kept.collect()))
        }
        (other, _) => Some(other),
    }
}
