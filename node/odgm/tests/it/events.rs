//! Subscribers on several sessions while the leader is killed: each receives every change, once and in order.
//! The expected changes are derived from the acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use odgm_harness::{Cluster, DEADLINE, Setup, collection, eventually, key};
use odgm_shard_client::{GridClient, Put};
use odgm_shard_protocol::object::Partition;
use tokio::task::JoinSet;

const SESSIONS: usize = 6;
const SUBSCRIBERS: usize = 3;
const WRITERS: u64 = 8;
/// Number of changes per writer.
const CHANGES: u64 = 250;

/// A change: its revision, key and value.
type Change = (u64, String, Vec<u8>);

#[test]
fn every_subscriber_receives_all_changes_once_and_in_order_when_the_leader_is_killed() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let mut nodes = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    nodes.await_serving("default");
    runtime.block_on(async {
        let mut audience = JoinSet::new();
        for n in 0..SESSIONS {
            let client = Arc::new(nodes.client(n).await);
            for _ in 0..SUBSCRIBERS {
                let client = client.clone();
                audience.spawn(async move { (n, follow(&client, WRITERS * CHANGES).await) });
            }
        }
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut writers = JoinSet::new();
        for n in 0..WRITERS {
            let client = nodes.client(n as usize).await;
            writers.spawn(write(client, n, acknowledged.clone()));
        }
        let half = async || acknowledged.load(Ordering::Relaxed) >= WRITERS * CHANGES / 2;
        eventually("half of the changes are acknowledged", half).await;
        let leader = nodes.await_serving("default");
        nodes[leader].kill();
        let mut written: Vec<Change> = writers.join_all().await.into_iter().flatten().collect();
        written.sort();
        let revisions: Vec<u64> = written.iter().map(|change| change.0).collect();
        assert_eq!(revisions, (1..=WRITERS * CHANGES).collect::<Vec<_>>(), "revisions have no holes");
        while let Some(followed) = audience.join_next().await {
            let (session, followed) = followed.unwrap();
            let wrong = followed.iter().zip(&written).find(|(seen, right)| seen != right);
            assert_eq!(wrong, None, "a subscriber of session {session}");
            assert_eq!(followed.len(), written.len());
        }
    });
}

/// Receives `count` changes through a resuming watch.
async fn follow(client: &GridClient, count: u64) -> Vec<Change> {
    let mut watch = client.resume(&collection("default"), "**", Some(Partition(0)), 1).await.unwrap();
    let mut changes = Vec::new();
    let start = Instant::now();
    while (changes.len() as u64) < count {
        let left = (4 * DEADLINE).saturating_sub(start.elapsed());
        match tokio::time::timeout(left, watch.next()).await {
            Ok(Ok(Some((_, event)))) => {
                let value = event.found.value.to_vec();
                changes.push((event.found.revision, event.key.object.as_str().to_owned(), value));
            }
            // The watch reached its deadline and can be polled again.
            Ok(Err(error)) => assert!(!left.is_zero(), "{} changes, then {error}", changes.len()),
            Ok(Ok(None)) => panic!("the session is closed after {} changes", changes.len()),
            Err(_) => panic!("only {} changes came", changes.len()),
        }
    }
    changes
}

async fn write(client: GridClient, writer: u64, acknowledged: Arc<AtomicU64>) -> Vec<Change> {
    let mut changes = Vec::new();
    for n in 0..CHANGES {
        let name = format!("object-{writer}-{}", n % 10);
        let value = format!("{writer}/{n}").into_bytes();
        let done =
            client.put(&collection("default"), &key(&name), Put::value(value.clone()), None).await.unwrap();
        changes.push((done.revision, name, value));
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    changes
}
