//! `odgm start --temporary`: the directory and the ports of a node that leaves nothing behind.

use odgm_node_daemon::config::{Configuration, SetError, Setting};
use serde_json::json;

use crate::commands::arguments::Layers;
use crate::commands::scratch::{self, Ports};
use crate::output::{Failure, Format};

/// Keeps the node away from the cluster that a configuration file or the environment describes.
const STANDALONE: [&str; 5] = [
    "cluster.peers=[]",
    "cluster.expected_nodes=1",
    "cluster.auto_join=false",
    "zenoh.connect=[]",
    "sync=[]",
];

/// Deletes the directory when it is dropped.
pub(super) struct Temporary {
    directory: tempfile::TempDir,
    _ports: Ports,
}

impl Temporary {
    /// Creates the directory, reserves the ports, and adds their settings below those of `--set`.
    pub(super) fn prepare(layers: &mut Layers) -> Result<Self, Failure> {
        let directory = scratch::directory("odgm-temporary-")?;
        let ports = Ports::reserve()?;
        let places = [
            format!("node.data_dir={}", directory.path().display()),
            format!("zenoh.listen={}", ports.clients.endpoint()),
            format!("cluster.listen={}", ports.cluster.endpoint()),
            format!("http.listen={}", ports.http.address()),
        ];
        // A file may name another node as the one that bootstraps the cluster.
        let founder = layers.config.iter().flat_map(|_| ["node.name=odgm-0", "cluster.bootstrap=odgm-0"]);
        let own: Result<Vec<Setting>, SetError> =
            places.iter().map(String::as_str).chain(STANDALONE).chain(founder).map(str::parse).collect();
        layers.settings.splice(..0, own.map_err(|error| Failure::Refused(error.to_string()))?);
        Ok(Temporary { directory, _ports: ports })
    }

    /// Refuses a data directory from `--set`, whose user cannot expect it to be deleted or ignored.
    pub(super) fn check(&self, config: &Configuration) -> Result<(), Failure> {
        if config.node.data_dir != self.directory.path() {
            let problem =
                "--temporary deletes its data, so node.data_dir cannot be set; TMPDIR chooses the place";
            return Err(Failure::Usage(problem.into()));
        }

        Ok(())
    }
}

/// Returns the line that tells the caller how to reach the node.
pub(super) fn greeting(config: &Configuration, http: &str, format: Format) -> String {
    let endpoint = config.zenoh.listen.first().map_or("", String::as_str);
    match format {
        Format::Text => endpoint.to_owned(),
        Format::Json => json!({"endpoint": endpoint, "http": http}).to_string(),
    }
}
