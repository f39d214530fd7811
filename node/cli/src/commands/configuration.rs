//! `odgm config`: shows and validates the effective configuration of a node.

use odgm_node_daemon::config::{ConfigErrors, Configuration, LoadedConfiguration, MemoryLimit};
use odgm_node_daemon::http::{Tls, TokenFile};
use odgm_shard_server::cluster::recovery::DEFAULT_REPLICAS;
use serde_json::json;

use super::arguments::Layers;
use crate::output::{self, Failure, Format};

/// Returns the environment variables of this process.
pub(super) fn environment() -> Vec<(String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// Loads the configuration from files, the environment and flags.
pub(super) fn load(layers: &Layers) -> Result<LoadedConfiguration, ConfigErrors> {
    let memory = MemoryLimit::of_this_process();
    Configuration::load_within(memory.as_ref(), layers.config.as_deref(), environment(), &layers.settings)
}

/// Names the file that is read.
pub(super) fn source(layers: &Layers) -> String {
    layers.config.as_ref().map_or_else(
        || "no configuration file was read".to_owned(),
        |file| format!("read {}", file.display()),
    )
}

/// Returns a warning for each file in a usual place that is not read.
pub(super) fn unread_files(layers: &Layers) -> Vec<String> {
    let read = layers.config.as_ref().and_then(|file| file.canonicalize().ok());
    let mut files: Vec<_> =
        ["odgm.yaml", "/etc/odgm/odgm.yaml"].into_iter().flat_map(std::fs::canonicalize).collect();
    files.dedup();
    files.retain(|file| Some(file) != read.as_ref());
    files
        .iter()
        .map(|file| format!("{} exists, but only the file of --config is read", file.display()))
        .collect()
}

fn loaded(layers: &Layers) -> Result<Configuration, Failure> {
    let loaded = load(layers).map_err(|errors| Failure::Refused(errors.to_string()))?;
    for warning in &loaded.warnings {
        output::say(warning);
    }
    Ok(loaded.config)
}

/// Prints the effective configuration.
pub(super) fn show(layers: &Layers, format: Format) -> Result<(), Failure> {
    let mut config = loaded(layers)?;
    // Programs read the initial count of the built-in collection. The text may become a file, and must not fix it.
    if format == Format::Json && config.collections == Configuration::default().collections {
        let initial = config.cluster.expected_nodes.min(DEFAULT_REPLICAS);
        config.collections.iter_mut().for_each(|collection| collection.replicas = Some(initial));
    }
    let printed = match format {
        Format::Text => output::raw(config.to_yaml().as_bytes()),
        Format::Json => output::line(json!(config).to_string()),
    };
    Ok(printed?)
}

/// Validates the configuration and the files that it references, and prints the result.
pub(super) fn check(layers: &Layers, format: Format) -> Result<(), Failure> {
    // The chart checks the configuration before the Secrets exist, in a pod that does not mount them.
    let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    let is_unmounted =
        |directory: &std::path::Path| is_in_pod && directory.is_absolute() && !directory.exists();
    let config = loaded(layers)?;
    unread_files(layers).iter().for_each(|warning| output::say(warning));
    let mut errors = config.check_files(is_unmounted);
    let token = &config.http.token_file;
    if !token.is_empty() && !std::path::Path::new(token).parent().is_some_and(is_unmounted) {
        errors.extend(TokenFile::open(token).err().map(|error| format!("http.token_file {token}: {error}")));
    }
    if !std::path::Path::new(&config.http.certificate_file).parent().is_some_and(is_unmounted) {
        let problem = Tls::read(&config.http).map_or_else(Some, |tls| tls?.validity_problem());
        errors.extend(problem);
    }
    if !errors.is_empty() {
        return Err(Failure::Refused(errors.join("\n")));
    }
    let mut ports = config.zenoh_ports();
    ports.push(config.http_port(config.data_access(layers.config.is_some())));
    let printed = match format {
        Format::Text => {
            output::say(&source(layers));
            ports.iter().for_each(|port| output::say(&port.to_string()));
            output::line("ok")
        }
        Format::Json => output::line(json!({"ok": true, "file": layers.config.as_ref().map(|file| file.to_string_lossy()), "ports": ports}).to_string()),
    };
    Ok(printed?)
}
