//! Passes the collections of an edited configuration file on to the node.

use std::path::Path;
use std::time::Duration;

use odgm_node_daemon::config::{ConfigError, Configuration};
use odgm_node_daemon::node::Node;
use odgm_transport::uptime;

use crate::commands::arguments::Layers;
use crate::commands::configuration;

/// A file counts once it is unchanged for this long, because an editor may have written only a part.
const INTERVAL: Duration = Duration::from_secs(2);

/// `applied` holds the contents that the node has last seen. Never completes.
pub(super) async fn follow(
    node: &Node,
    file: &Path,
    layers: &Layers,
    first: &Configuration,
    applied: &mut Option<Vec<u8>>,
) {
    let read = async || tokio::fs::read(file).await.ok();
    let mut last = None;
    // The file may have changed since the node read it.
    let mut is_held = true;
    loop {
        let now = read().await;
        if now.as_ref().zip(applied.as_ref()).is_some_and(|(now, applied)| is_truncated(now, applied)) {
            if now == last {
                let source = Some(file.display().to_string());
                let problem =
                    "seems truncated, because it has no settings or ends within a line that was longer"
                        .to_owned();
                node.apply_collections(Err(&ConfigError {
                    key: String::new(),
                    value: None,
                    source,
                    problem,
                }
                .into()));
                is_held = true;
            }
        } else if now.is_some() && now == last && (now != *applied || is_held) {
            let layers = layers.clone();
            if let Ok(loaded) = tokio::task::spawn_blocking(move || configuration::load(&layers)).await
                && read().await == now
            {
                node.apply_collections(loaded.as_ref().map(|loaded| &loaded.config));
                loaded.iter().for_each(|loaded| warn_about_other_edits(first, &loaded.config));
                applied.clone_from(&now);
                is_held = false;
            }
        }
        last = now;
        uptime::pause(INTERVAL).await;
    }
}

/// Returns whether a file looks like the result of a failed write. What is left can be valid, with other values.
fn is_truncated(now: &[u8], before: &[u8]) -> bool {
    let has_settings = |text: &[u8]| {
        text.split(|byte| *byte == b'\n')
            .any(|line| line.trim_ascii().first().is_some_and(|first| *first != b'#'))
    };
    let lost = before.strip_prefix(now).filter(|lost| lost.ends_with(b"\n") && !now.ends_with(b"\n"));
    (has_settings(before) && !has_settings(now))
        || lost.is_some_and(|lost| !lost.starts_with(b"\n") && !lost.starts_with(b"\r\n"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_settings_or_with_part_of_a_line_is_truncated() {
        let before = b"# site\na: 100\nb: 2\n";
        let accepted = (0..=before.len()).filter(|length| !is_truncated(&before[..*length], before));
        assert_eq!(Vec::from_iter(accepted), [13, 14, 18, 19]);
        assert!(
            !is_truncated(b"a: 10\n", before)
                && !is_truncated(b"a: 10", b"a: 100")
                && !is_truncated(b"", b"")
        );
    }
}
