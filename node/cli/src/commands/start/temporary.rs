//! `odgm start --temporary`: the directory, the ports and the settings of a node that leaves nothing behind.

use odgm_node_daemon::config::Configuration;
use serde_json::json;

use crate::commands::arguments::Layers;
use crate::commands::scratch::{self, Ports};
use crate::output::{Failure, Format};

/// Deletes the directory when it is dropped.
pub(super) struct Temporary {
    _directory: tempfile::TempDir,
    _ports: Ports,
}

impl Temporary {
    /// Makes `config` that of a standalone node in a new directory, which keeps away from the data and the cluster
    /// that it described. Only `--set` chooses an address instead of a free port.
    pub(super) fn apply(config: &mut Configuration, layers: &Layers) -> Result<Self, Failure> {
        let is_set = |key: &str| layers.settings.iter().any(|setting| setting.key() == key);
        if is_set("node.data_dir") {
            let problem =
                "--temporary deletes its data, so node.data_dir cannot be set; TMPDIR chooses the place";
            return Err(Failure::Usage(problem.into()));
        }
        let directory = scratch::directory("odgm-temporary-")?;
        directory.path().clone_into(&mut config.node.data_dir);

        let ports = Ports::reserve()?;
        if !is_set("zenoh.listen") || config.zenoh.listen.iter().all(|endpoint| endpoint.ends_with(":0")) {
            config.zenoh.listen = vec![ports.clients.endpoint().to_owned()];
        }
        if !is_set("cluster.listen") {
            config.cluster.listen = vec![ports.cluster.endpoint().to_owned()];
        }
        if !is_set("http.listen") {
            ports.http.address().clone_into(&mut config.http.listen);
            config.http.data.get_or_insert(true);
        }

        config.cluster.peers.clear();
        config.cluster.expected_nodes = 1;
        config.cluster.bootstrap.clone_from(&config.node.name);
        config.zenoh.connect.clear();
        config.sync.clear();
        for collection in &mut config.collections {
            collection.replicas = None;
        }
        Ok(Temporary { _directory: directory, _ports: ports })
    }
}

/// Returns the line that tells the caller how to reach the node.
pub(super) fn greeting(config: &Configuration, http: &str, format: Format) -> String {
    let endpoint = config.zenoh.listen.first().map_or("", String::as_str);
    format.select(endpoint.to_owned(), &json!({"endpoint": endpoint, "http": http}))
}
