//! Passes the collections of an edited configuration file on to the node.

use std::time::Duration;

use odgm_node_daemon::config::Configuration;
use odgm_node_daemon::node::Node;
use odgm_transport::uptime;

use crate::commands::arguments::Layers;
use crate::commands::configuration;

/// A file counts once it is unchanged for this long, because an editor may have written only a part.
const INTERVAL: Duration = Duration::from_secs(2);

/// Returns at once unless the configuration is a regular file.
pub(super) async fn follow(node: &Node, layers: Layers, first: Configuration) {
    let Some(file) = layers.config.clone().filter(|file| file.is_file()) else { return };
    // An empty file is the result of a failed write.
    let read = async || tokio::fs::read(&file).await.ok().filter(|text| !text.trim_ascii().is_empty());
    let (mut applied, mut last) = (None, None);
    loop {
        let now = read().await;
        if now.is_some() && now == last && now != applied {
            let layers = layers.clone();
            if let Ok(loaded) = tokio::task::spawn_blocking(move || configuration::load(&layers)).await
                && read().await == now
            {
                node.apply_collections(loaded.as_ref().map(|loaded| &loaded.config));
                loaded.iter().for_each(|loaded| warn_about_other_edits(&first, &loaded.config));
                applied.clone_from(&now);
            }
        }
        last = now;
        uptime::pause(INTERVAL).await;
    }
}

fn warn_about_other_edits(running: &Configuration, edited: &Configuration) {
    let [running, edited] = [running, edited].map(|config| serde_json::json!(config));
    let names = [&running, &edited].into_iter().filter_map(|it| it.as_object()).flat_map(|it| it.keys());
    for section in std::collections::BTreeSet::from_iter(names) {
        if !["collections", "access"].contains(&section.as_str()) && running[section] != edited[section] {
            tracing::warn!(
                section,
                "the configuration file has changed; restart the node to apply this section"
            );
        }
    }
}
