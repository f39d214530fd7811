//! `odgm collection repartition`: starts a repartition and follows its progress.

use std::time::{Duration, Instant};

use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::object::CollectionName;
use serde_json::json;

use super::progress::{self, Stream, Unit};
use crate::output::{self, Failure, Format};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the cluster may be unreachable before the command stops following.
const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// How long the repartition must be stalled before the cause is printed.
const STALLED_AFTER: Duration = Duration::from_secs(5);

pub(super) async fn run(
    client: &GridClient,
    format: Format,
    name: &CollectionName,
    partitions: u32,
) -> Result<(), Failure> {
    let (started, path) = (Instant::now(), format!("collections/{name}"));
    let before = client.admin(&path, None, &[], None).await?;
    let mut described =
        client.admin(&path, Some("repartition"), &[("to", &partitions.to_string())], None).await?;
    if before["partitions"] != partitions && before["events"]["enabled"] != false {
        output::say(&format!(
            "warning: when the repartition ends, --at and `odgm undo` no longer reach the earlier states of {name}"
        ));
    }
    let bar = progress::bar("repartitioning", Some(0), Unit::Items);
    let (mut answered, mut advanced, mut told) = (Instant::now(), Instant::now(), None);
    while described["repartition"]["partitions"] == partitions {
        let running = &described["repartition"];
        bar.set_length(running["keys"].as_u64().unwrap_or_default());
        bar.set_position(running["copied"].as_u64().unwrap_or_default());
        match running["problem"].as_str() {
            None => advanced = Instant::now(),
            Some(problem) if advanced.elapsed() >= STALLED_AFTER && told.as_deref() != Some(problem) => {
                bar.suspend(|| output::say(problem));
                (told, advanced) = (Some(problem.to_owned()), Instant::now());
            }
            Some(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.admin(&path, None, &[], None).await {
            Ok(now) => (described, answered) = (now, Instant::now()),
            Err(ClientError::Unknown { .. }) if answered.elapsed() < MAX_OUTAGE => {}
            Err(error) => return Err(error.into()),
        }
    }
    drop(bar);
    let (from, now) = (&before["partitions"], &described["partitions"]);
    if *now != partitions {
        return Err(Failure::Refused(format!(
            "the repartition was cancelled, by a request or by a change of the nodes or replicas; {name} still has {now} partitions"
        )));
    }
    let text = match (from == now, before["repartition"]["partitions"].as_u64()) {
        (false, _) => format!(
            "repartitioned {name} from {from} to {}",
            progress::counted(partitions.into(), "partition")
        ),
        (true, Some(other)) if other != u64::from(partitions) => {
            format!("cancelled the repartition of {name} to {other} partitions")
        }
        (true, _) => format!("kept {name} at {}", progress::counted(partitions.into(), "partition")),
    };
    let fields = json!({"collection": name.as_str(), "from": from, "partitions": now, "incarnation": described["incarnation"]});
    progress::summary(format, Stream::Stdout, started, &text, fields)
}
