//! `odgm fleet wait`: waits until the robots have the value that a key had at the start, or a later one.

use std::time::{Duration, Instant};

use odgm_node_daemon::health::fleet::{Robot, SyncStatus};
use odgm_shard_client::{ClientError, Consistency, GridClient, Selected};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::fleet::history;
use serde_json::{Value, json};

use super::requests;
use crate::commands::arguments::{Common, KeyArgument};
use crate::commands::progress::counted;
use crate::output::{self, Failure, Format};

/// The pause between two checks is a tenth of the time waited, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The revision that the robots must reach.
#[derive(Debug)]
struct Target {
    history: String,
    partition: usize,
    revision: u64,
    is_absent: bool,
}

/// The robots that sync the key, each with only the syncs that cover it.
#[derive(Debug)]
struct Progress {
    synced: Vec<Robot>,
    missing: Vec<Robot>,
}

pub(super) async fn run(client: &GridClient, common: &Common, key: &KeyArgument) -> Result<(), Failure> {
    let started = Instant::now();
    let mut target = None;
    let mut progress = Box::pin(check(client, common.output, key, &mut target)).await?;
    while !progress.missing.is_empty() {
        let next = Box::pin(async {
            tokio::time::sleep((started.elapsed() / 10).clamp(MIN_PAUSE, MAX_PAUSE)).await;
            Box::pin(check(client, common.output, key, &mut target)).await
        });
        match tokio::time::timeout(common.timeout.saturating_sub(started.elapsed()), next).await {
            Ok(Ok(now)) => progress = now,
            Ok(Err(Failure::Client(error))) if may_pass(&error) => {}
            Ok(Err(failure)) => return Err(failure),
            Err(_) => break,
        }
    }
    conclude(common, key, &progress)
}

/// Returns whether an election or a restore can have caused the error.
fn may_pass(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { .. })
        || error.code().is_some_and(|code| code.retry() || code == Code::NoCollection)
}

async fn check(
    client: &GridClient,
    format: Format,
    key: &KeyArgument,
    target: &mut Option<Target>,
) -> Result<Progress, Failure> {
    match Box::pin(update_target(client, format, key, target)).await {
        Err(error) if error.code() == Some(Code::WrongPartition) => {}
        updated => updated?,
    }
    Ok(compare(requests::robots(client).await?, key, target.as_ref()))
}

/// Reads the revision of the key once for each history, because a repartition or a restore renumbers it. Leaves no
/// target if the history changes during the read.
async fn update_target(
    client: &GridClient,
    format: Format,
    KeyArgument { collection, key, .. }: &KeyArgument,
    target: &mut Option<Target>,
) -> Result<(), ClientError> {
    let identity = client.identity(collection, None).await?;
    let history = history(&identity.meta.incarnation, identity.origin.as_deref().unwrap_or_default());
    if target.as_ref().is_some_and(|target| target.history == history) {
        return Ok(());
    }
    *target = None;
    let found = client.find(collection, key, Consistency::Strongest).await?;
    if found.is_none() && format == Format::Text {
        output::say(&format!(
            "{collection}/{key} does not exist; waiting until the robots have seen any delete of it"
        ));
    }
    let mut list = client.list(Selected {
        collection: collection.clone(),
        pattern: format!("{}/**", key.object),
        partition: Some(identity.meta.partition(&key.object)),
        values: false,
        consistency: Consistency::Strongest,
        page: 1,
        find: None,
    });
    let page = list.next_page().await?.filter(|page| page.incarnation == identity.meta.incarnation);
    *target = page.map(|page| Target {
        history,
        is_absent: found.is_none(),
        partition: page.partition.0 as usize,
        // The revision of a delete is unknown, but not beyond that of the partition.
        revision: found.map_or(page.revision, |found| found.revision.min(page.revision)),
    });
    Ok(())
}

fn compare(mut robots: Vec<Robot>, key: &KeyArgument, target: Option<&Target>) -> Progress {
    let covers = |sync: &SyncStatus| {
        sync.kind == "sync"
            && sync.direction != "up"
            && sync.collection == key.collection.as_str()
            && key.key.object.as_str().starts_with(sync.objects.as_deref().unwrap_or_default())
    };
    let name = key.key.to_string();
    let has_value = |sync: &SyncStatus| {
        target.is_some_and(|target| {
            sync.history == target.history
                && sync.revisions.get(target.partition).is_some_and(|reached| *reached >= target.revision)
                && !sync.pending.contains(&name)
                && !(target.is_absent && sync.extra > 0)
        })
    };
    robots.iter_mut().for_each(|robot| robot.syncs.retain(covers));
    robots.retain(|robot| !robot.syncs.is_empty());
    let (synced, missing) = robots.into_iter().partition(|robot| robot.syncs.iter().all(has_value));
    Progress { synced, missing }
}

fn conclude(
    common: &Common,
    key: &KeyArgument,
    Progress { synced, missing }: &Progress,
) -> Result<(), Failure> {
    if synced.is_empty() && missing.is_empty() {
        return Err(Failure::Refused(format!(
            "no robot syncs {key} from this cluster; `odgm fleet` lists the syncs"
        )));
    }
    let all = counted((synced.len() + missing.len()) as u64, "robot");
    let named =
        |robots: &[Robot]| Value::from_iter(robots.iter().map(|it| json!({"id": it.id, "name": it.name})));
    let document = json!({"key": key.to_string(), "synced": named(synced), "missing": named(missing)});
    if missing.is_empty() {
        return Ok(output::line(common.output.select(format!("{key} has reached {all}"), &document))?);
    }
    if common.output == Format::Json {
        output::read_or_not(output::line(document.to_string()).map_err(Failure::from))?;
    }
    let names = Vec::from_iter(missing.iter().map(|robot| format!("{} ({})", robot.name, robot.short_id())));
    Err(Failure::Refused(format!(
        "{key} has reached {} of {all} within {} (--timeout); missing: {}",
        synced.len(),
        humantime::format_duration(common.timeout),
        names.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_robot_has_the_value_if_its_sync_has_passed_the_revision() {
        let key: KeyArgument = "twins/all:speed/max".parse().unwrap();
        let target = Target { history: "h".to_owned(), partition: 1, revision: 7, is_absent: true };
        let [synced, missing, unrelated] = [(1, 0), (0, 1), (0, 0)];
        for (field, value, expected) in [
            ("direction", json!("down"), synced),
            ("state", json!("silent"), synced),
            ("objects", json!(""), synced),
            ("pending", json!(["all:other"]), synced),
            ("pending", json!(["all:speed/max"]), missing),
            ("extra", json!(1), missing),
            ("revisions", json!([9, 6]), missing),
            ("revisions", json!([]), missing),
            ("history", json!("earlier"), missing),
            ("direction", json!("up"), unrelated),
            ("kind", json!("mirror"), unrelated),
            ("objects", json!("r7:"), unrelated),
            ("collection", json!("logs"), unrelated),
        ] {
            let mut sync = json!({"kind": "sync", "collection": "twins", "objects": "all:", "history": "h", "revisions": [0, 7]});
            sync[field] = value;
            let robots: Vec<Robot> = serde_json::from_value(json!([{"syncs": [sync]}])).unwrap();
            assert!(compare(robots.clone(), &key, None).synced.is_empty());
            let progress = compare(robots, &key, Some(&target));
            assert_eq!((progress.synced.len(), progress.missing.len()), expected, "{sync}");
        }
    }
}
