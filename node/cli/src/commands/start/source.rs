//! The configuration of a node: the first read, and the edits that apply while it runs.

use std::sync::Arc;

use odgm_node_daemon::config::{Configuration, ReloadedAccess};
use odgm_node_daemon::node::Node;

use super::edits;
use super::stop_requests::StopRequests;
use crate::commands::arguments::{Layers, Start};
use crate::commands::configuration;
use crate::output::Failure;

/// Reads the configuration and logs its warnings. Returns `None` if a signal comes first.
pub(super) async fn read(
    start: &Start,
    requests: &mut StopRequests,
) -> Result<Option<Configuration>, Failure> {
    // The writer of a pipe may never come, and the runtime would wait for a thread of its own.
    let (layers, (sender, loading)) = (start.layers.clone(), tokio::sync::oneshot::channel());
    let failed = |error: &dyn std::error::Error| {
        Failure::Refused(format!("failed to read the configuration: {error}"))
    };
    let reader = std::thread::Builder::new().name("configuration".into());
    reader.spawn(move || drop(sender.send(configuration::load(&layers)))).map_err(|error| failed(&error))?;
    let loaded = tokio::select! {
        loaded = loading => loaded.map_err(|error| failed(&error))?,
        () = requests.next() => return Ok(None),
    };
    let loaded = loaded.map_err(|errors| Failure::Refused(errors.to_string()))?;
    tracing::info!("{}", configuration::source(&start.layers));
    let unread = if start.temporary { Vec::new() } else { configuration::unread_files(&start.layers) };
    for warning in loaded.warnings.iter().chain(&unread) {
        tracing::warn!("{warning}");
    }
    // The input may hold the configuration, and its end must not hide an error in that.
    if start.until_eof {
        requests.watch_input()?;
    }
    Ok(Some(loaded.config))
}

/// Where later settings come from. It outlives the restarts of the node.
pub(super) struct Source {
    layers: Layers,
    first: Configuration,
    /// Whether the configuration is a regular file. A pipe can be read only once.
    is_file: bool,
    /// A temporary node changes its collections after they are read.
    follows_collections: bool,
    /// The contents of the file that were last passed to the node.
    applied: Option<Vec<u8>>,
}

impl Source {
    pub(super) fn new(start: &Start, first: Configuration) -> Self {
        let file = start.layers.config.as_deref().filter(|file| file.is_file());
        Source {
            layers: start.layers.clone(),
            first,
            is_file: file.is_some(),
            follows_collections: !start.temporary,
            applied: file.and_then(|file| std::fs::read(file).ok()),
        }
    }

    /// Passes edits on to the node. Never completes.
    pub(super) async fn follow(&mut self, node: &Node) {
        let (layers, first, is_file) = (self.layers.clone(), self.first.clone(), self.is_file);
        let access = node.reload_access(Arc::new(move || match &layers.config {
            Some(_) if !is_file => ReloadedAccess::valid(first.clone()),
            file => {
                Configuration::reload_access(file.as_deref(), &configuration::environment(), &layers.settings)
            }
        }));
        let collections = async {
            if let Some(file) = self.layers.config.as_deref().filter(|_| is_file && self.follows_collections)
            {
                edits::follow(node, file, &self.layers, &self.first, &mut self.applied).await;
            }
        };
        tokio::join!(access, collections);
    }
}
