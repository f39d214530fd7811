//! Passes the collections of an edited configuration file on to the node.

use std::time::Duration;

use odgm_node_daemon::node::Node;
use odgm_transport::uptime;

use crate::commands::arguments::Layers;
use crate::commands::configuration;

/// A file counts once it is unchanged for this long, because an editor may have written only a part.
const INTERVAL: Duration = Duration::from_secs(2);

/// Returns at once unless the configuration is a regular file.
pub(super) async fn follow(node: &Node, layers: Layers) {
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
                applied.clone_from(&now);
            }
        }
        last = now;
        uptime::pause(INTERVAL).await;
    }
}
