//! The layers of a configuration: defaults, YAML file, environment, `--set`. A later layer overrides the earlier ones.
//!
//! Variables and flags are strings. The type of the default value determines whether a string is parsed as a
//! number, a list or a name, so `ODGM_NODE__NAME=7` is a name.

use std::path::Path;

use figment::providers::Serialized;
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};

use super::document::{self, Document};
use super::provenance::Provenance;
use super::secret::shown_setting;
use super::{ConfigError, ConfigErrors, MemoryLimit, NodeConfig, ReloadedAccess};

/// A loaded and validated configuration.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The configuration.
    pub config: NodeConfig,
    /// Warnings for the log, such as ignored variables.
    pub warnings: Vec<String>,
}

/// A `--set` argument that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{:?} is not of the form a.b=value", shown_start(given))]
pub struct SetError {
    /// The argument as supplied.
    pub given: String,
}

/// Returns the key at the start of a setting. The remainder may be a password.
fn shown_start(given: &str) -> String {
    let end = given.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-'));
    end.map_or_else(|| given.to_owned(), |end| format!("{}…", &given[..end]))
}

/// An `a.b=value` command-line setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    path: Vec<String>,
    value: String,
}

impl std::str::FromStr for Setting {
    type Err = SetError;

    fn from_str(given: &str) -> Result<Self, SetError> {
        let refused = || SetError { given: given.to_owned() };
        let (key, value) = given.split_once('=').ok_or_else(refused)?;
        let path: Vec<String> = key.trim().split('.').map(str::to_owned).collect();
        if path.iter().any(String::is_empty) {
            return Err(refused());
        }
        Ok(Setting { path, value: value.to_owned() })
    }
}

impl NodeConfig {
    /// Merges the layers and validates the result.
    ///
    /// # Errors
    /// Returns all errors. If a layer cannot be read, returns only that error.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Loaded, ConfigErrors> {
        NodeConfig::load_within(None, file, environment, settings)
    }

    /// Like [`NodeConfig::load`], but fits the memory budgets into the available memory.
    ///
    /// # Errors
    /// Fails like [`NodeConfig::load`], and also if the configured budgets do not fit.
    pub fn load_within(
        memory: Option<&MemoryLimit>,
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Loaded, ConfigErrors> {
        let Merged { figment, file, mut warnings } = Merged::read(file, environment, settings)?;
        let provenance = Provenance::new(&figment, file.as_ref());
        let refused = |error: &figment::Error| ConfigErrors::from(provenance.refused(error));
        let mut merged = figment.find_value("").map_err(|error| refused(&error))?;
        let mut config: NodeConfig = document::read(&mut merged).map_err(|error| refused(&error))?;
        let given =
            |key: &str| figment.find_metadata(key).is_some_and(|metadata| metadata.name != "the defaults");
        if !given("cluster.bootstrap")
            && config.cluster.expected_nodes == 1
            && config.cluster.peers.is_empty()
        {
            config.cluster.bootstrap.clone_from(&config.node.name);
        }
        let wrong: Vec<ConfigError> =
            config.check().into_iter().map(|fault| provenance.error(&fault.path, fault.problem)).collect();
        if !wrong.is_empty() {
            return Err(ConfigErrors(wrong));
        }
        if let Some(Err(unfit)) = memory.map(|memory| config.fit(memory, given)) {
            let path: Vec<String> = unfit.key.split('.').map(str::to_owned).collect();
            return Err(provenance.error(&path, unfit.problem).into());
        }
        warnings.extend(config.warnings());
        Ok(Loaded { config, warnings })
    }

    /// Reloads the `access` section for a running node, to the extent that the configuration is usable.
    pub(crate) fn reload_access(
        file: Option<&Path>,
        environment: &[(String, String)],
        settings: &[Setting],
    ) -> ReloadedAccess {
        match NodeConfig::load(file, environment.to_vec(), settings) {
            Ok(loaded) => ReloadedAccess::valid(loaded.config),
            Err(ConfigErrors(errors)) => {
                let merged = Merged::read(file, environment.to_vec(), settings).ok();
                let section = merged.and_then(|merged| merged.figment.find_value("access").ok());
                ReloadedAccess::invalid(section, errors.iter().map(ToString::to_string).collect())
            }
        }
    }
}

/// The layers, merged but not validated.
struct Merged {
    figment: Figment,
    file: Option<Document>,
    warnings: Vec<String>,
}

impl Merged {
    fn read(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Self, ConfigErrors> {
        let defaults = NodeConfig::default();
        let shape = Value::serialize(&defaults).expect("the defaults are plain values");
        let mut figment = Figment::from(Named::new("the defaults", Serialized::defaults(&defaults)));
        let file = file.map(read_file).transpose()?;
        if let Some(file) = &file {
            figment = figment.merge(Layer::file(file)?);
        }
        let mut warnings = Vec::new();
        let mut variables: Vec<_> =
            environment.into_iter().filter(|(name, _)| name.starts_with(PREFIX)).collect();
        variables.sort();
        for (name, value) in variables {
            let path: Vec<String> =
                name[PREFIX.len()..].split("__").map(|level| level.to_ascii_lowercase()).collect();
            let source = format!("environment variable {name}");
            let layer = Layer::single(source, &path, &value, &shape);
            // Kubernetes sets such variables for services, and users may use the prefix for their own
            // variables. `access` has no default, and ignoring it would leave the port open.
            if path.len() == 1 && path[0] != "access" && !layer.fits(&shape) {
                if CLIENTS.contains(&name.as_str()) {
                    continue;
                }
                warnings
                    .push(format!("environment variable {name} matches no configuration key and is ignored"));
                continue;
            }
            figment = figment.merge(layer);
        }
        for Setting { path, value } in settings {
            let is_known = shape_at(&shape, path).is_some_and(|default| default.as_dict().is_none());
            let source = format!("--set {}={}", path.join("."), shown_setting(path, value, is_known));
            figment = figment.merge(Layer::single(source, path, value, &shape));
        }
        Ok(Merged { figment, file, warnings })
    }
}

const PREFIX: &str = "ODGM_";
/// Variables read by the client commands. They are legitimate in a node's environment.
const CLIENTS: [&str; 6] =
    ["ODGM_CONNECT", "ODGM_USER", "ODGM_PASSWORD_FILE", "ODGM_CACERT", "ODGM_CERT", "ODGM_KEY"];

fn unreadable(source: String, problem: String) -> ConfigError {
    ConfigError { key: String::new(), value: None, source: Some(source), problem }
}

fn read_file(path: &Path) -> Result<Document, ConfigErrors> {
    let source = path.display().to_string();
    let bytes = std::fs::read(path)
        .map_err(|error| unreadable(source.clone(), format!("failed to read file: {error}")))?;
    Ok(Document::parse(Some(source), &bytes)?)
}

/// A tree and the name of its source.
struct Layer {
    source: String,
    tree: Dict,
}

impl Layer {
    fn file(file: &Document) -> Result<Self, ConfigErrors> {
        let source = file.source().unwrap_or_default().to_owned();
        match without_nulls(file.tree().clone(), &mut Vec::new()) {
            Some(Value::Dict(_, tree)) => Ok(Layer { source, tree }),
            _ => Err(unreadable(source, "must be a map of keys".to_owned()).into()),
        }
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
    fn single(source: String, path: &[String], text: &str, shape: &Value) -> Self {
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
        Layer { source, tree }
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

/// Wraps a provider to give it a readable name.
struct Named<P> {
    name: &'static str,
    provider: P,
}

impl<P> Named<P> {
    fn new(name: &'static str, provider: P) -> Self {
        Named { name, provider }
    }
}

impl<P: Provider> Provider for Named<P> {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name)
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        self.provider.data()
    }
}

fn shape_at<'a>(shape: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(shape, |value, step| match value {
        Value::Dict(_, dict) => dict.get(step),
        _ => None,
    })
}

/// Parses a string as a value of the same type as the default.
fn value_like(default: Option<&Value>, text: &str) -> Value {
    let yaml = || match serde_yaml::from_str::<serde_yaml::Value>(text) {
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

/// A key without a value is treated as unset, except in zenoh's own configuration. In `access` it is
/// rejected, because a setting intended to restrict a port must not leave it open. So is `{key:value}`,
/// which YAML reads as one key without a value.
fn without_nulls(value: Value, path: &mut Vec<String>) -> Option<Value> {
    match value {
        Value::Empty(..) if path.last().is_some_and(|key| key.contains(':')) => Some(value),
        Value::Empty(..) if path.first().is_none_or(|section| section != "access") => None,
        Value::Dict(tag, dict) if *path != ["zenoh", "config"] => {
            let mut kept = Dict::new();
            for (key, value) in dict {
                path.push(key.clone());
                if let Some(value) = without_nulls(value, path) {
                    kept.insert(key, value);
                }
                path.pop();
            }
            Some(Value::Dict(tag, kept))
        }
        other => Some(other),
    }
}
