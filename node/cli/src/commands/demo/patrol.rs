//! The robot of the demo that has a node of its own. Its program uses only that node, so it never waits for the link.
//! A sync keeps its state equal to that at the site, and a mirror delivers its battery levels.

use odgm_shard_client::{GridClient, Result};
use serde_json::{Value, json};

use super::fleet::{BATTERIES, EDGE, STEP, publish_battery};

pub(super) const NAME: &str = "robot4";

/// Returns the settings of the robot's node, which reaches the site at this endpoint.
pub(super) fn settings(site: &str) -> Value {
    json!({
        "collections": [
            {"name": "robots", "partitions": 1},
            {"name": "battery", "partitions": 1, "capture": [{"keys": BATTERIES, "series": "1h"}]},
        ],
        "sync": [{"collection": "robots", "objects": NAME, "connect": [site]}],
        "mirror": [{"collection": "battery", "objects": format!("{NAME}%2F"), "connect": [site]}],
    })
}

/// Never completes. `client` is connected to the robot's node.
pub(super) async fn work(client: GridClient) {
    for step in (0..u32::MAX).cycle() {
        if let Err(error) = advance(&client, step).await {
            tracing::debug!(%error, "failed to report the patrol");
        }
        tokio::time::sleep(STEP).await;
    }
}

/// Drives back and forth in the lane that the site has chosen. The robot merges only its own fields, so the site's
/// change of `lane` during an outage is no conflict.
async fn advance(client: &GridClient, step: u32) -> Result<()> {
    let robots = client.collection("robots")?;
    let state = robots.get(NAME).await?.and_then(|found| serde_json::from_slice::<Value>(&found.value).ok());
    let lane = state.and_then(|state| state["lane"].as_u64()).unwrap_or(u64::MAX).min(EDGE.into());
    let there_and_back = |length: u32| (step % (2 * length)).abs_diff(length);
    let battery = 40 + there_and_back(60);
    let status = format!("patrolling lane {lane}");
    let report = json!({"x": there_and_back(EDGE.into()), "y": lane, "battery": battery, "status": status});
    robots.merge(NAME, report.to_string()).await?;
    publish_battery(client, NAME, battery)
}
