//! A client writes until the disk of a node is full. The node keeps serving reads and deletes, even after a
//! restart, and accepts writes again once space is freed. A replica with less free space than the others then
//! catches up. Requires permission to mount an in-memory file system.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_harness::{
    Cluster, DEADLINE, Node, Setup, collection, eventually, key, stderr, stdout, until, within,
};
use odgm_shard_client::{ClientError, Consistency, GridClient, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;

use crate::cut::are_equal;
use crate::zenoh_client::{ask, session};

const VALUE_BYTES: usize = 1 << 20;
/// Small buffers leave space for values on small disks.
const SMALL_BUFFERS: [&str; 2] = ["storage.log.segment_bytes=4MiB", "storage.data.write_buffer_bytes=16MiB"];
/// Disk size of the third node.
const THIRD_DISK_MIB: usize = 120;

/// A small file system, unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: PathBuf, mib: usize) -> Option<Self> {
        Self::mount_with(at, &format!("size={mib}m"))
    }

    /// Without the permission to mount, returns `None`, or fails the test in CI.
    fn mount_with(at: PathBuf, options: &str) -> Option<Self> {
        std::fs::create_dir(&at).unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "odgm"]).arg(&at).output();
        if mounted.as_ref().is_ok_and(|output| output.status.success()) {
            return Some(SmallDisk(at));
        }
        assert!(std::env::var_os("CI").is_none(), "the test cannot run: {mounted:?}");
        eprintln!("skipped: {mounted:?}");
        None
    }

    fn data(&self) -> &Path {
        &self.0
    }

    /// Leaves too little space for values. A further call takes what the node has freed since.
    fn fill(&self) {
        let free = rustix::fs::statvfs(&self.0).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
        let mut filler = File::options().create(true).append(true).open(self.0.join("filler")).unwrap();
        filler.write_all(&vec![1; free.saturating_sub(14 << 20) as usize]).unwrap();
    }

    fn free(&self) {
        std::fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn object(number: usize) -> ObjectKey {
    key(&format!("o{number}"))
}

/// Returns incompressible bytes.
fn value(number: usize) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES];
    let mut noise = number as u64 + 1;
    for word in bytes.as_chunks_mut().0 {
        noise ^= noise << 13;
        noise ^= noise >> 7;
        noise ^= noise << 17;
        *word = noise.to_le_bytes();
    }
    bytes
}

/// Retries a put until it is accepted. Returns the last error if the deadline passes first.
async fn put(client: &GridClient, collection: &CollectionName, number: usize) -> Result<(), ClientError> {
    let start = Instant::now();
    loop {
        match client.put(collection, &object(number), Put::value(value(number)), None).await {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() > DEADLINE => return Err(error),
            Err(_) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_full_disk_serves_reads_and_deletes_and_then_accepts_writes_again() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), 300) else { return };
    let mut settings: Vec<String> = SMALL_BUFFERS.map(str::to_owned).to_vec();
    settings.push(format!("node.data_dir={}", disk.data().display()));
    let mut nodes = Cluster::start(&Setup { nodes: 1, partitions: 1, settings, ..Setup::default() });
    let collection = collection("default");
    let client = nodes[0].client().await;
    let mut count = 0;
    let refused = loop {
        match client.put(&collection, &object(count), Put::value(value(count)), None).await {
            Ok(_) => count += 1,
            Err(ClientError::Refused(refused)) => break refused,
            // Possible on a busy machine.
            Err(_) => {}
        }
        assert!(count < 300, "the disk is never full");
    };
    assert_eq!(refused.code, Code::ReadOnly, "{refused}");
    assert!(refused.to_string().contains("MiB are free"), "{refused}");
    assert!(count >= 20, "{count} MiB of 300 are too few");

    assert_eq!(nodes[0].terminate(), Some(0));
    nodes[0].restart();
    let client = nodes[0].client().await;
    let found = client.get(&collection, &object(0), Consistency::Linearizable).await.unwrap();
    assert!(found.value == value(0));
    for number in 0..count {
        client.delete(&collection, &object(number), None, None).await.unwrap();
    }
    put(&client, &collection, count).await.unwrap();
    assert!(nodes[0].ended().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_an_applied_command_gets_its_first_reply_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let kinds = ["raft", "mst", "none"];
    let collections = kinds.map(|kind| format!("{{name: {kind}, partitions: 1, replication: {kind}}}"));
    let mut settings = SMALL_BUFFERS.map(str::to_owned).to_vec();
    settings.push(format!("node.data_dir={}", disk.data().join("data").display()));
    settings.push(format!("collections=[{}]", collections.join(", ")));
    let node = Node::start_with(None, &Vec::from_iter(settings.iter().map(String::as_str)));
    let session = session(node.endpoint()).await;
    let put = async |kind: &str, rid: &str, value: &[u8]| {
        ask(&session, &format!("odgm/@cmd/{kind}/0/a?op=put;rid={rid}"), Some(value)).await
    };
    let mut first = Vec::new();
    for kind in kinds {
        first.push(put(kind, "first", b"1").await.one().timestamp().copied());
    }

    disk.fill();
    until("the disk is nearly full", || node.log().contains("accepting only deletes"));
    for (kind, first) in kinds.into_iter().zip(first) {
        put(kind, "second", b"1").await.refused("READ_ONLY");
        put(kind, "first", b"2").await.refused("READ_ONLY");
        assert_eq!(put(kind, "first", b"1").await.one().timestamp().copied(), first, "{kind}");
    }
}

#[test]
fn a_collection_that_is_only_in_memory_needs_no_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), 64) else { return };
    let collections = "collections=[{name: default, partitions: 1}, {name: poses, partitions: 1, replication: eventual, storage: memory}]";
    let node = odgm_harness::Node::start_with(
        None,
        &[collections, &format!("node.data_dir={}", disk.data().display())],
    );
    std::fs::write(disk.data().join("filler"), vec![1; 44 << 20]).unwrap();
    odgm_harness::until("the disk is nearly full", || {
        node.log().contains("accepting only deletes") || node.log().contains("the disk is full")
    });
    node.done(&["put", "poses/robot", "here"]);
}

/// Starts three nodes with one partition of this kind and writes `count` objects, more than the third node's
/// disk can hold.
async fn overfilled(replication: &str, disk: &SmallDisk, count: usize) -> (Cluster, GridClient) {
    let mut settings: Vec<String> = SMALL_BUFFERS.map(str::to_owned).to_vec();
    settings.push(format!(
        "collections=[{{name: default, partitions: 1, replicas: 3, replication: {replication}}}]"
    ));
    let mut nodes = Cluster::prepare(&Setup { settings, ..Setup::default() });
    nodes[2].set(&format!("node.data_dir={}", disk.data().display()));
    nodes.restart();
    let client = nodes[0].client().await;
    for number in 0..count {
        put(&client, &collection("default"), number).await.unwrap();
    }
    (nodes, client)
}

async fn delete_all_but_one(client: &GridClient, count: usize) {
    for number in 1..count {
        client.delete(&collection("default"), &object(number), None, None).await.unwrap();
    }
}

fn revision(node: &Node, collection: &str) -> Option<u64> {
    node.shard(collection)?["revision"].as_u64()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_out_of_disk_space_reports_it_and_catches_up_after_deletes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let count = THIRD_DISK_MIB;
    let (mut nodes, client) = overfilled("raft", &disk, count).await;
    let says_so = || nodes[2].fetch("/readyz?verbose").contains("default/0 is behind: out of disk space");
    until("the third node says that it is behind", says_so);
    assert!(!nodes[2].is_ready() && nodes[0].is_ready() && nodes[1].is_ready());

    nodes[0].done(&["collection", "create", "later", "--partitions", "1", "--replicas", "3"]);
    until("the cluster's records reach the third node", || nodes[2].shard("later").is_some());

    // The next leader does not say which entries are committed.
    until("the second node leads", || {
        nodes[0].run(&["shard", "transfer", "default/0", "--to", "odgm-1"]).status.success()
    });
    nodes[1].kill();
    let cause = "the majority needs odgm-2, which has no disk space to catch up; absent nodes: odgm-1";
    let says = |arguments: &[&str]| {
        let output = nodes[0].run(arguments);
        (stdout(&output) + &stderr(&output)).contains(cause)
    };
    until("the status names the cause", || says(&["cluster", "status"]));
    until("a delete names the cause", || says(&["delete", "default/none", "--timeout", "3s"]));
    assert!(!nodes[2].log().contains("removing the ballast"));
    nodes[1].restart();

    // The history keeps the deleted values, and one short disk does not shorten it.
    let update = dir.path().join("update");
    std::fs::write(&update, "events: {retain: {bytes: 4MiB}}").unwrap();
    nodes[0].done(&["collection", "update", "default", "--file", update.to_str().unwrap()]);
    delete_all_but_one(&client, count).await;
    let last = revision(&nodes[nodes.await_serving("default")], "default");
    // This requires the leader to measure its data twice, and it pauses ten times as long as each measurement
    // takes.
    let has_caught_up = || revision(&nodes[2], "default") == last && nodes[2].is_ready();
    within(4 * DEADLINE, "the third node has caught up", has_caught_up);
    nodes[1].kill();
    put(&client, &collection("default"), 1).await.unwrap();
    let found = client.get(&collection("default"), &object(0), Consistency::Linearizable).await.unwrap();
    assert!(found.value == value(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_out_of_disk_space_takes_no_backlog_from_a_new_leader_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let (mut nodes, client) = overfilled("raft", &disk, 1).await;
    let transfer = || nodes[0].run(&["shard", "transfer", "default/0", "--to", "odgm-1"]).status.success();
    until("the second node leads", || transfer() && revision(&nodes[2], "default") == Some(1));
    let health = || nodes[2].status().unwrap()["health"]["disk"].clone();
    disk.fill();
    until("the third node is low on space", || health()["read_only"] == true);
    let last_entry = |node: &Node| node.shard("default").unwrap()["log"]["last"].as_u64().unwrap();
    let before = last_entry(&nodes[2]);
    for number in 1..=8 {
        put(&client, &collection("default"), number).await.unwrap();
    }
    until("the third node is behind", || nodes[2].fetch("/readyz?verbose").contains("default/0 is behind"));

    nodes[1].kill();
    nodes[2].kill();
    nodes[2].launch();
    until("the third node refuses again", || nodes[2].fetch("/status").contains("no disk space to catch up"));
    // The start has removed the ballast, which makes space for a value or two.
    assert!(last_entry(&nodes[2]) <= before + 3);
    disk.free();
    put(&client, &collection("default"), 9).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_follower_that_is_low_on_disk_space_takes_the_values_that_only_it_can_commit() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let settings = SMALL_BUFFERS.map(str::to_owned).to_vec();
    let mut nodes = Cluster::prepare(&Setup { nodes: 2, partitions: 1, settings, ..Setup::default() });
    nodes[1].set(&format!("node.data_dir={}", disk.data().display()));
    nodes.restart();
    let transfer = || nodes[0].run(&["shard", "transfer", "default/0", "--to", "odgm-0"]).status.success();
    until("the first node leads", transfer);
    let (client, collection) = (nodes[0].client().await, collection("default"));
    put(&client, &collection, 0).await.unwrap();
    nodes[1].freeze();
    let uncommitted = join_all((1..=4).map(|number| put(&client, &collection, number)));
    assert!(tokio::time::timeout(Duration::from_secs(1), uncommitted).await.is_err());
    nodes.kill_all();

    disk.fill();
    nodes.iter_mut().for_each(Node::launch);
    until("a delete is committed", || nodes[0].run(&["delete", "default/o0"]).status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_divergent_replica_that_is_out_of_disk_space_applies_deletes_and_then_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let (nodes, client) = overfilled("eventual", &disk, THIRD_DISK_MIB).await;
    client.put(&collection("default"), &key("last"), Put::value(value(0)), None).await.unwrap();
    delete_all_but_one(&client, THIRD_DISK_MIB).await;
    until("equal replicas", || are_equal(&nodes));
}

/// Starts two nodes with an `mst` partition, and returns the index of the one that serves it.
fn divergent_pair(disks: &[SmallDisk; 2], capture: &str) -> (Cluster, usize) {
    let mut settings = SMALL_BUFFERS.map(str::to_owned).to_vec();
    let spec =
        format!("{{name: default, partitions: 1, replicas: 2, replication: mst, capture: [{capture}]}}");
    settings.push(format!("collections=[{spec}]"));
    let mut nodes = Cluster::prepare(&Setup { nodes: 2, settings, ..Setup::default() });
    for (node, disk) in nodes.iter_mut().zip(disks) {
        node.set(&format!("node.data_dir={}", disk.data().join("data").display()));
    }
    nodes.restart();
    until("one node serves", || nodes.iter().map(|node| node.served("default")).sum::<usize>() == 1);
    let serving = nodes.await_serving("default");
    (nodes, serving)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_series_has_each_sample_once_after_its_partition_has_moved_between_low_disks() {
    let dir = tempfile::tempdir().unwrap();
    let mount = |name| SmallDisk::mount(dir.path().join(name), THIRD_DISK_MIB);
    let (Some(first), Some(second)) = (mount("first"), mount("second")) else { return };
    let disks = [first, second];
    let (nodes, first) = divergent_pair(&disks, "{keys: 'tank/*', series: 1h}");
    let items = |node: usize| nodes[node].shard("default").unwrap()["digest"]["items"].as_u64().unwrap();
    let await_serving = |node: usize| {
        until("the partition moves", || nodes[node].served("default") > nodes[1 - node].served("default"));
    };
    // A node on a low disk removes its garbage, and would then store samples again.
    let await_skipped = |node: usize, samples: u64| {
        until("a replica skips samples", || {
            disks[node].fill();
            items(1 - node) > items(node) + samples
        });
    };
    let (publisher, stop) = (session(nodes[first].endpoint()).await, Arc::new(AtomicBool::new(false)));
    let publishing = tokio::spawn({
        let stop = stop.clone();
        async move {
            let mut count = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                publisher.put("tank/level", format!("{count:4000}")).await.unwrap();
                count += 1;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            (count, publisher)
        }
    });
    until("samples are stored", || items(1 - first) > 0);
    // The second replica has never served when it skips samples, and the first one has just done so.
    for next in [1 - first, first] {
        await_skipped(next, 700);
        disks[1 - next].fill();
        disks[next].free();
        await_serving(next);
        until("it catches up", || items(next) >= items(1 - next));
    }
    // While the first replica is paused, the second one serves before it has the entries that it skipped.
    await_skipped(1 - first, 300);
    stop.store(true, Ordering::Relaxed);
    let (published, _publisher) = publishing.await.unwrap();
    nodes[first].freeze();
    disks[1 - first].free();
    until("the second replica serves", || nodes[1 - first].served("default") > 0);
    nodes[1 - first].done(&["put", "default/a", "1"]);
    nodes[first].thaw();
    until("equal replicas", || are_equal(&nodes));
    // A sample can arrive after its entry.
    assert!(items(first) < published + 50, "{} entries for {published} samples", items(first));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_divergent_partition_is_served_by_a_replica_with_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let mount = |name| SmallDisk::mount(dir.path().join(name), THIRD_DISK_MIB);
    let (Some(first), Some(second)) = (mount("first"), mount("second")) else { return };
    let disks = [first, second];
    let (nodes, full) = divergent_pair(&disks, "{keys: 'fleet/**'}");
    let is_served_by =
        |node: usize| nodes[node].served("default") == 1 && nodes[1 - node].served("default") == 0;

    let publisher = session(nodes[full].endpoint()).await;
    let publishing = tokio::spawn(async move {
        for number in 0..u64::MAX {
            publisher.put(format!("fleet/{number}"), "x").await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    until("samples are stored", || nodes[1 - full].shard("default").unwrap()["digest"]["items"] != 0);
    disks[full].fill();
    until("the other node serves", || is_served_by(1 - full));
    // A replica covers for its successor from 3 s after a sample.
    tokio::time::sleep(Duration::from_secs(5)).await;
    publishing.abort();
    assert!(nodes[full].fetch("/metrics").contains(r#"collection="default",reason="disk_full"} 0"#));
    put(&nodes[full].client().await, &collection("default"), 0).await.unwrap();

    disks[full].free();
    until("the first node serves again, with the value", || is_served_by(full) && are_equal(&nodes));
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_rejected_when_the_majority_needs_a_follower_that_is_out_of_disk_space() {
    fill_a_needed_follower_and_delete(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_values_leaves_a_needed_follower_the_space_for_deletes() {
    fill_a_needed_follower_and_delete(32).await;
}

async fn fill_a_needed_follower_and_delete(writers: usize) {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path().join("disk"), THIRD_DISK_MIB) else { return };
    let settings = SMALL_BUFFERS.map(str::to_owned).to_vec();
    let mut nodes = Cluster::prepare(&Setup { partitions: 1, settings, ..Setup::default() });
    nodes[2].set(&format!("node.data_dir={}", disk.data().display()));
    nodes.restart();
    nodes[1].kill();
    let (client, collection) = (nodes[0].client().await, collection("default"));
    let write = async |first: usize| {
        let (mut number, mut accepted) = (first, Instant::now());
        loop {
            match client.put(&collection, &object(number), Put::value(value(number)), None).await {
                Ok(_) => (number, accepted) = (number + writers, Instant::now()),
                Err(ClientError::Refused(refused))
                    if refused.to_string().contains("other replicas, on odgm-2") =>
                {
                    break;
                }
                Err(ClientError::Refused(refused))
                    if refused.code == Code::ReadOnly && accepted.elapsed() < DEADLINE => {}
                Err(error) => panic!("at value {number}: {error}"),
            }
        }
    };
    client.put(&collection, &key("first"), Put::value("1"), None).await.unwrap();
    join_all((0..writers).map(write)).await;
    client.delete(&collection, &key("first"), None, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_out_of_inodes_reports_it_restarts_deletes_and_then_accepts_writes_again() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount_with(dir.path().join("disk"), "size=300m,nr_inodes=2000") else {
        return;
    };
    let mut settings: Vec<String> = SMALL_BUFFERS.map(str::to_owned).to_vec();
    settings.push(format!("node.data_dir={}", disk.data().join("data").display()));
    let mut nodes = Cluster::start(&Setup { nodes: 1, partitions: 1, settings, ..Setup::default() });
    let (client, collection) = (nodes[0].client().await, collection("default"));
    put(&client, &collection, 0).await.unwrap();

    let filler = disk.data().join("filler");
    std::fs::create_dir(&filler).unwrap();
    // The node must not run between two file creations, or the inodes of its ballast would also be used up.
    nodes[0].freeze();
    (0..).find(|number: &u32| std::fs::File::create(filler.join(number.to_string())).is_err());
    nodes[0].thaw();
    let is_short = |node: &Node| node.fetch("/metrics").contains("odgm_disk_shortage{resource=\"inodes\"} 1");
    until("the metrics name the inodes", || is_short(&nodes[0]));
    until("the log names the inodes", || nodes[0].log().contains("inodes are free"));
    assert_eq!(nodes[0].status().unwrap()["health"]["disk"]["shortage"], "inodes");
    let refused = client.put(&collection, &object(1), Put::value("1"), None).await.unwrap_err();
    assert!(refused.to_string().contains("inodes are free"), "{refused}");

    nodes[0].kill();
    nodes[0].restart();
    let client = nodes[0].client().await;
    let found = client.get(&collection, &object(0), Consistency::Linearizable).await.unwrap();
    assert!(found.value == value(0));
    client.delete(&collection, &object(0), None, None).await.unwrap();
    std::fs::remove_dir_all(&filler).unwrap();
    put(&client, &collection, 1).await.unwrap();
}

/// Returns the disk usage of a node's replicas, in MiB.
fn replica_mib(node: &Node) -> usize {
    let output = Command::new("du").arg("-sm").arg(node.data_dir().join("shards")).output().unwrap();
    String::from_utf8_lossy(&output.stdout).split_whitespace().next().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_space_of_deleted_and_expired_objects_is_reclaimed_on_a_disk_that_is_not_full() {
    const COUNT: usize = 12;
    let spec = |name| format!("{{name: {name}, partitions: 1, replicas: 3, events: {{enabled: false}}}}");
    let settings = vec![format!("collections=[{}, {}]", spec("default"), spec("expiring"))];
    let nodes = Cluster::start(&Setup { settings, ..Setup::default() });
    let (client, deleted, expiring) =
        (nodes[0].client().await, collection("default"), collection("expiring"));
    for number in 0..COUNT {
        put(&client, &deleted, number).await.unwrap();
        let short_lived = Put { ttl: Some("2s".to_owned()), ..Put::value(value(number)) };
        let is_put = async || client.put(&expiring, &object(number), short_lived.clone(), None).await.is_ok();
        eventually("a put with a ttl", is_put).await;
    }
    // The checkpoint of this compaction retains the tables.
    nodes[0].done(&["shard", "compact", "default/0"]);
    delete_all_but_one(&client, COUNT).await;
    within(2 * DEADLINE, "the space is back", || nodes.iter().all(|node| replica_mib(node) < COUNT / 2));
    let found = client.get(&deleted, &object(0), Consistency::Linearizable).await.unwrap();
    assert!(found.value == value(0));
}
