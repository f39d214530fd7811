//! Checks each object's history when its generation is over, and the complete contents at the end.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use odgm_checker::history::{Action, Answer, Operation};
use odgm_checker::linearize::{Verdict, check};
use odgm_shard_client::{Cache, ClientError, Consistency, GridClient, Listed, Selected};

use super::connection::Connection;
use super::record::{Acknowledged, Closed, Last};
use super::watcher::{Sight, Told};
use super::worker::Shared;
use crate::key;

/// Interval between checks for finished generations.
const PAUSE: Duration = Duration::from_millis(500);
/// The client number of the reads that close a history.
const CLOSER: u64 = 1_000_000;
/// Number of objects per page.
const PAGE: usize = 500;

/// Closes finished generations until the workers have stopped and all generations are closed.
pub(crate) async fn close_generations(shared: Arc<Shared>, mut connection: Connection) {
    let mut next = 0;
    loop {
        let gone = shared.gone.load(Ordering::SeqCst);
        // Once the workers have stopped, the current generation is also over.
        let over = if gone { shared.workload.present() + 1 } else { shared.workload.over() };
        while next < over {
            for object in shared.workload.objects(next) {
                close(&shared, &mut connection, object).await;
            }
            next += 1;
            shared.closed.send_replace(next);
        }
        if gone {
            return connection.close().await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads an object that is no longer being changed, and checks its history.
async fn close(shared: &Shared, connection: &mut Connection, object: String) {
    let (called, found) = loop {
        let called = Instant::now();
        if let Some(client) = connection.client().await {
            match read(client, shared, &object).await {
                Ok(found) => break (called, found),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    let operation = reading(shared, &object, called, &found);
    shared.record.add(shared.workload.partition(&object), operation, None);
    let (history, versions) = shared.record.take(&object);
    let count = history.len() as u64;
    let unsure = history
        .iter()
        .any(|operation| operation.answer == Answer::Unknown && operation.action != Action::Read);
    let history = Arc::new(history);
    let checked = history.clone();
    let verdict = tokio::task::spawn_blocking(move || check(&checked)).await.unwrap_or(Verdict::Undecided);
    judge(shared, &object, &history, &verdict);
    if let Some(wrong) = versions.check().filter(|_| !unsure) {
        shared.record.violated(format!("{object}: {wrong}"));
    }
    let open = unsure.then(|| Arc::unwrap_or_clone(history));
    shared.record.close(object, count, Closed { last: found, open });
}

fn judge(shared: &Shared, object: &str, history: &[Operation], verdict: &Verdict) {
    let Verdict::Linearizable = verdict else {
        let kept = shared.record.keep(object, history);
        let kept = kept.map_or_else(|error| error.to_string(), |path| path.display().to_string());
        shared.record.violated(format!("{object}: {verdict:?}; its history: {kept}"));
        return;
    };
}

async fn read(client: &GridClient, shared: &Shared, object: &str) -> Result<Last, ClientError> {
    let found = client.find(&shared.workload.collection, &key(object), Consistency::Linearizable).await?;
    Ok(found.map(|found| (String::from_utf8_lossy(&found.value).into_owned(), found.revision)))
}

fn reading(shared: &Shared, object: &str, called: Instant, found: &Last) -> Operation {
    let answer = match found.clone() {
        Some((value, revision)) => Answer::Value { value, revision },
        None => Answer::Absent,
    };
    let workload = &shared.workload;
    let (called, answered) = (workload.nanos(called), workload.nanos(Instant::now()));
    Operation { client: CLOSER, object: object.to_owned(), action: Action::Read, called, answered, answer }
}

/// All objects, and each partition's revision.
type Everything = (BTreeMap<String, (String, u64)>, Vec<u64>);

async fn everything(client: &GridClient, shared: &Shared) -> Result<Everything, ClientError> {
    let mut lister = client.list(Selected {
        collection: shared.workload.collection.clone(),
        pattern: "*".to_owned(),
        partition: None,
        values: true,
        consistency: Consistency::Linearizable,
        page: PAGE,
        find: None,
    });
    let (mut objects, mut revisions) = (BTreeMap::new(), Vec::new());
    while let Some(page) = lister.next_page().await? {
        revisions.resize(revisions.len().max(page.partition.0 as usize + 1), 0);
        revisions[page.partition.0 as usize] = page.revision;
        for listed in page.objects {
            let value = String::from_utf8_lossy(&listed.found.value).into_owned();
            objects.insert(listed.key.object.as_str().to_owned(), (value, listed.found.revision));
        }
    }
    Ok((objects, revisions))
}

/// Lists all objects and compares them with the acknowledged writes. Returns the revisions of the partitions
/// and the number of objects.
///
/// # Errors
/// Fails if no node replies within `timeout`.
pub(crate) async fn read_all(
    shared: &Shared,
    connection: &mut Connection,
    timeout: Duration,
) -> anyhow::Result<(Vec<u64>, usize)> {
    let start = Instant::now();
    let (called, (mut objects, revisions)) = loop {
        let called = Instant::now();
        if let Some(client) = connection.client().await {
            match everything(client, shared).await {
                Ok(everything) => break (called, everything),
                Err(error) if start.elapsed() > timeout => return Err(error).context("listing all objects"),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        } else if start.elapsed() > timeout {
            bail!("no node accepted a session");
        }
    };
    let count = objects.len();
    for (object, Closed { last, open }) in shared.record.closed() {
        let found = objects.remove(&object);
        match open {
            _ if found == last => {}
            Some(mut history) => {
                history.push(reading(shared, &object, called, &found));
                judge(shared, &object, &history, &check(&history));
            }
            None => shared
                .record
                .violated(format!("{object}: last read returned {last:?}, but the listing has {found:?}")),
        }
    }
    for object in objects.keys() {
        shared.record.violated(format!("{object} exists but was never written"));
    }
    Ok((revisions, count))
}

/// Compares a cache with the objects of the collection.
pub(crate) async fn compare_cache(
    shared: &Shared,
    client: &GridClient,
    cache: &Cache,
    timeout: Duration,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while let Err(error) = cache.sync().await {
        ensure!(start.elapsed() < timeout, "it does not catch up: {error}");
    }
    let entry = |listed: Listed| {
        let value = String::from_utf8_lossy(&listed.found.value).into_owned();
        (listed.key.object.as_str().to_owned(), (value, listed.found.revision))
    };
    let cached: BTreeMap<_, _> = cache.snapshot().into_iter().map(entry).collect();
    let (listed, _) = everything(client, shared).await?;
    let differing =
        cached.keys().chain(listed.keys()).find(|object| cached.get(*object) != listed.get(*object));
    differing.map_or(Ok(()), |object| {
        bail!("{object} is {:?}, expected {:?}", cached.get(object), listed.get(object))
    })
}

/// Waits until the watchers have seen these revisions. Returns whether they have.
pub(crate) async fn await_sights(
    sights: &[(u32, Arc<Sight>)],
    revisions: &[u64],
    max_duration: Duration,
) -> bool {
    let start = Instant::now();
    let complete = || sights.iter().all(|(partition, sight)| sight.count() >= revisions[*partition as usize]);
    while !complete() && start.elapsed() < max_duration {
        tokio::time::sleep(PAUSE).await;
    }
    complete()
}

/// Compares the events that a watcher saw with the acknowledged changes. Returns one line per discrepancy.
pub(crate) fn compare(
    acknowledged: &Acknowledged,
    possible: &HashSet<u64>,
    told: &[Told],
    revision: u64,
) -> Vec<String> {
    let mut wrong = Vec::new();
    if told.len() as u64 != revision {
        wrong.push(format!("received {} events for {revision} changes", told.len()));
    }
    if acknowledged.len() as u64 > revision {
        wrong.push(format!(
            "revision {} was acknowledged, but the last revision is {revision}",
            acknowledged.len()
        ));
    }
    for (revision, (change, any)) in (1..).zip(told) {
        match acknowledged.get(revision - 1).copied().unwrap_or(0) {
            0 if !possible.contains(change) && !possible.contains(any) => {
                wrong.push(format!("event {revision} matches no change by any client"));
            }
            0 => {}
            known if known != *change => {
                wrong.push(format!("event {revision} is not the change that was acknowledged"));
            }
            _ => {}
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use odgm_checker::history::Wanted;
    use odgm_shard_protocol::object::CollectionName;
    use tokio::sync::watch;

    use super::super::record::Record;
    use super::super::workload::Workload;
    use super::*;

    /// Returns the violations found in a sequence of acknowledged operations on one object.
    fn violations(done: &[(Action, u64, Option<&str>)]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let shared = Shared {
            workload: Workload::new(CollectionName::parse("default").unwrap(), 1, 1),
            record: Record::create(dir.path(), 1).unwrap(),
            stop: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            closed: watch::Sender::new(0),
        };
        for (called, (action, revision, value)) in (0..).step_by(2).zip(done) {
            let answer = Answer::Done { revision: *revision, value: value.map(str::to_owned) };
            let (object, action) = ("a".to_owned(), action.clone());
            let operation = Operation { client: 0, object, action, called, answered: called + 1, answer };
            shared.record.add(0, operation, None);
        }
        let (history, _) = shared.record.take("a");
        judge(&shared, "a", &history, &check(&history));
        shared.record.violations().1
    }

    fn put(value: &str, condition: Wanted) -> Action {
        Action::Put { value: value.to_owned(), condition }
    }

    #[test]
    fn a_history_without_faults_passes() {
        let add = Action::Increment { by: 1 };
        assert_eq!(violations(&[(add.clone(), 1, Some("1")), (add, 2, Some("2"))]), [""; 0]);
        assert_eq!(
            violations(&[(put("x", Wanted::Absent), 1, None), (put("y", Wanted::Revision(1)), 4, None)]),
            [""; 0]
        );
    }

    #[test]
    fn duplicated_increment_is_detected() {
        let add = Action::Increment { by: 1 };
        assert_eq!(violations(&[(add.clone(), 1, Some("1")), (add, 2, Some("3"))]).len(), 1);
    }

    #[test]
    fn conflicting_conditional_put_is_detected() {
        let over = |value| put(value, Wanted::Revision(1));
        let done = [(put("x", Wanted::Nothing), 1, None), (over("y"), 2, None), (over("z"), 3, None)];
        assert_eq!(violations(&done).len(), 1);
    }

    #[test]
    fn duplicate_revision_is_detected() {
        let found = violations(&[(put("x", Wanted::Nothing), 2, None), (put("y", Wanted::Nothing), 2, None)]);
        assert!(found[0].contains("revision 2 was given to two changes"), "{found:?}");
    }

    #[test]
    fn events_pass_only_if_they_match_acknowledged_changes() {
        let told = [(1, 10), (2, 10), (3, 11)];
        let possible = HashSet::from([2, 11]);
        assert_eq!(compare(&vec![1], &possible, &told, 3), [""; 0]);
        assert_eq!(compare(&vec![1, 2], &possible, &told, 4), ["received 3 events for 4 changes"]);
        assert_eq!(
            compare(&vec![1, 9], &possible, &told, 3),
            ["event 2 is not the change that was acknowledged"]
        );
        assert_eq!(compare(&vec![0, 2], &possible, &told, 3), ["event 1 matches no change by any client"]);
        let late = compare(&vec![1, 2, 3, 4], &possible, &told, 3);
        assert_eq!(late, ["revision 4 was acknowledged, but the last revision is 3"]);
    }
}
