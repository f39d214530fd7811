//! The layers of a configuration: defaults, YAML file, environment, `--set`. A later layer overrides the earlier ones.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use figment::Figment;
use figment::providers::{Named, Serialized};
use figment::value::Value;

use super::document::{self, Document};
use super::error::json;
use super::layer::{Layer, PREFIX, shape_at, unreadable, value_like};
use super::placeholders::{Expansions, Placeholders};
use super::provenance::Provenance;
use super::secret::shown_setting;
use super::{ConfigError, ConfigErrors, Configuration, MemoryLimit, ReloadedAccess, slips};

/// A loaded and validated configuration.
#[derive(Debug, Clone)]
pub struct LoadedConfiguration {
    /// The configuration.
    pub config: Configuration,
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

impl Setting {
    /// Returns the key, such as `zenoh.listen`.
    pub fn key(&self) -> String {
        self.path.join(".")
    }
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

impl Configuration {
    /// Merges the layers and validates the result.
    ///
    /// # Errors
    /// Returns all errors. If a layer cannot be read, returns only that error.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<LoadedConfiguration, ConfigErrors> {
        Configuration::load_within(None, file, environment, settings)
    }

    /// Like [`Configuration::load`], but fits the memory budgets into the available memory.
    ///
    /// # Errors
    /// Fails like [`Configuration::load`], and also if the configured budgets do not fit.
    pub fn load_within(
        memory: Option<&MemoryLimit>,
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<LoadedConfiguration, ConfigErrors> {
        let mut layers = Merged::read(file, environment, settings)?;
        let mut wrong = layers.check_ignored();
        let Merged { figment, file, mut warnings, expansions, .. } = layers;
        let provenance = Provenance::new(&figment, file.as_ref(), &expansions);
        let refused = |error: &figment::Error| ConfigErrors::from(provenance.refused(error));
        let mut merged = figment.find_value("").map_err(|error| refused(&error))?;
        let mut config: Configuration = document::read(&mut merged).map_err(|error| refused(&error))?;
        let given =
            |key: &str| figment.find_metadata(key).is_some_and(|metadata| metadata.name != "the defaults");
        if !given("cluster.bootstrap")
            && config.cluster.expected_nodes == 1
            && config.cluster.peers.is_empty()
        {
            config.cluster.bootstrap.clone_from(&config.node.name);
        }
        wrong.extend(config.check().into_iter().map(|fault| provenance.error(&fault.path, fault.problem)));
        if !wrong.is_empty() {
            return Err(ConfigErrors(wrong));
        }
        if let Some(Err(unfit)) = memory.map(|memory| config.fit(memory, given)) {
            let path: Vec<String> = unfit.key.split('.').map(str::to_owned).collect();
            return Err(provenance.error(&path, unfit.problem).into());
        }
        warnings.extend(config.warnings().into_iter().map(|warning| expansions.conceal(warning)));
        Ok(LoadedConfiguration { config, warnings })
    }

    /// Reloads the `access` section for a running node, to the extent that the configuration is usable.
    pub fn reload_access(
        file: Option<&Path>,
        environment: &[(String, String)],
        settings: &[Setting],
    ) -> ReloadedAccess {
        match Configuration::load(file, environment.to_vec(), settings) {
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
    /// The defaults.
    shape: Value,
    file: Option<Document>,
    /// The environment variables that set no key.
    ignored: Vec<(String, String)>,
    warnings: Vec<String>,
    expansions: Expansions,
}

impl Merged {
    fn read(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        settings: &[Setting],
    ) -> Result<Self, ConfigErrors> {
        let defaults = Configuration::default();
        let shape = Value::serialize(&defaults).expect("the defaults are plain values");
        let mut figment = Figment::from(Named::new("the defaults", Serialized::defaults(&defaults)));
        let mut warnings = Vec::new();
        let file = file.map(|file| read_file(file, &mut warnings)).transpose()?;
        let mut variables: Vec<_> = environment.into_iter().collect();
        variables.sort();
        let mut placeholders = Placeholders::new(&variables);
        if let Some(file) = &file {
            figment = Layer::file(file, &shape, &mut warnings)?
                .expanded(&mut placeholders, &shape)?
                .merge_into(figment, &mut warnings)?;
        }
        let mut ignored = Vec::new();
        for (name, value) in variables.into_iter().filter(|(name, _)| !CLIENTS.contains(&name.as_str())) {
            match Layer::variable(&name, &value, &shape) {
                Some(layer) => {
                    figment = layer.expanded(&mut placeholders, &shape)?.merge_into(figment, &mut warnings)?
                }
                None => ignored.push((name, value)),
            }
        }
        for Setting { path, value } in settings {
            let is_known = shape_at(&shape, path).is_some_and(|default| default.as_dict().is_none());
            let source = format!("--set {}={}", path.join("."), shown_setting(path, value, is_known));
            figment = Layer::single(source, path, value, &shape)
                .expanded(&mut placeholders, &shape)?
                .merge_into(figment, &mut warnings)?;
        }
        ignored.retain(|(name, _)| !placeholders.used.contains(name));
        warnings.append(&mut placeholders.warnings);
        Ok(Merged { figment, shape, file, ignored, warnings, expansions: placeholders.expansions })
    }

    /// Returns an error for each ignored variable that was meant to protect a port, and warns about the others.
    fn check_ignored(&mut self) -> Vec<ConfigError> {
        let mut errors = Vec::new();
        for (name, value) in &self.ignored {
            if self.file.is_none()
                && ["ODGM_CONFIG", "ODGM_CONFIG_FILE"].contains(&name.as_str())
                && Path::new(value).is_file()
            {
                let problem = format!(
                    "environment variable {name} does not select the configuration file; use --config"
                );
                errors.push(ConfigError { key: String::new(), value: None, source: None, problem });
                continue;
            }
            let intended = slips::intended_key(name, value).filter(|_| !slips::is_service_link(name, value));
            match intended.filter(|key| !self.has_effect(key, value)) {
                Some(key) => {
                    let variable = slips::variable_of(key);
                    let problem = format!(
                        "environment variable {name} matches no configuration key; did you mean {variable} ({key})? \
                         If not, unset it for the node"
                    );
                    errors.push(ConfigError { key: String::new(), value: None, source: None, problem });
                }
                None if name.starts_with(PREFIX) => {
                    self.warnings.push(format!(
                        "environment variable {name} matches no configuration key and is ignored"
                    ));
                }
                None => {}
            }
        }
        errors
    }

    /// Whether the key is in effect anyway, as when a script passes its own variable on with `--set`.
    fn has_effect(&self, key: &str, text: &str) -> bool {
        let path: Vec<String> = key.split('.').map(str::to_owned).collect();
        let default = shape_at(&self.shape, &path);
        match self.figment.find_value(key) {
            Ok(Value::String(_, file)) if key.ends_with("_file") => !file.is_empty(),
            Ok(Value::Dict(_, section)) => !section.is_empty(),
            Ok(value) => {
                value == value_like(default, text) || key.ends_with("listen") && json(&value).contains(text)
            }
            Err(_) => false,
        }
    }
}

/// Variables read by the client commands. They are legitimate in a node's environment.
const CLIENTS: [&str; 8] = [
    "ODGM_CONTEXT",
    "ODGM_CONTEXTS",
    "ODGM_CONNECT",
    "ODGM_USER",
    "ODGM_PASSWORD_FILE",
    "ODGM_CACERT",
    "ODGM_CERT",
    "ODGM_KEY",
];

fn read_file(path: &Path, warnings: &mut Vec<String>) -> Result<Document, ConfigErrors> {
    let source = path.display().to_string();
    let bytes = std::fs::read(path)
        .map_err(|error| unreadable(source.clone(), format!("failed to read file: {error}")))?;
    if bytes.is_empty() && path.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        warnings.push(format!("the configuration pipe {source} is empty; check the program that writes it"));
    }
    Ok(Document::parse(Some(source), &bytes)?)
}
