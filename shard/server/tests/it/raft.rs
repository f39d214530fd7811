//! Raft groups over the links of a simulated network: the behaviour that a node relies on.

mod compaction;
mod disk;
mod grid;
mod hibernation;
mod incomplete;
mod low_disk;
mod transfer;
mod voters;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::Error;
use odgm_shard_server::replication::raft::RaftShardOptions;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::state::{
    Change, Command, Due, HistoryBounds, IndexQuery, IndexSource, IndexSpec, Operation, Retain, Selection,
    Settings, Upkeep,
};
use odgm_storage::data::Direction;
use odgm_transport::link::{Class, PeerId};

use grid::{GROUP, Grid, Layers, Shard, TIMEOUT, name, put, read, status, write};

/// Returns options with timeouts long enough for a machine that runs many tests concurrently.
fn options() -> RaftShardOptions {
    RaftShardOptions {
        heartbeat: Duration::from_millis(250),
        election_min: Duration::from_millis(1000),
        election_max: Duration::from_millis(1500),
        deadline: Duration::from_secs(15),
        ..RaftShardOptions::default()
    }
}

async fn a_single_replica_serves_at_once_and_again_after_a_restart(layers: Layers) {
    // The test would time out if the replica waited for an election timeout.
    let hour = Duration::from_secs(3600);
    let mut grid =
        Grid::new(layers, RaftShardOptions { election_min: hour, election_max: 2 * hour, ..options() });
    grid.start(1, 1).await;
    let members = [(ReplicaId(1), NodeId(1))].into();
    grid.shard(1).initialize(members).await.unwrap();
    grid.leader().await;
    write(grid.shard(1), "alice", "1").await;
    grid.shard(1).snapshot().await.unwrap();
    write(grid.shard(1), "alice", "2").await;

    let down = grid.crash(1).await;
    grid.restart(down).await;
    grid.leader().await;
    grid.shard(1).read_barrier().await.unwrap();
    assert_eq!(read(grid.shard(1), "alice").unwrap(), "2");
    // The bootstrap is persisted.
    let others = [(ReplicaId(9), NodeId(9)), (ReplicaId(1), NodeId(1))].into();
    grid.shard(1).initialize(others).await.unwrap();
    assert_eq!(status(grid.shard(1)).voters, [(ReplicaId(1), NodeId(1))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_replica_in_memory_serves_immediately_on_start_and_restart() {
    a_single_replica_serves_at_once_and_again_after_a_restart(Layers::Memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_replica_on_disk_serves_immediately_on_start_and_restart() {
    a_single_replica_serves_at_once_and_again_after_a_restart(Layers::Disk).await;
}

async fn a_write_is_applied_everywhere_and_outlives_its_leader(layers: Layers) {
    let mut grid = Grid::bootstrap(layers, 3, options()).await;
    let leader = grid.leader().await;
    for index in 0..50 {
        write(grid.shard(leader), &format!("o{index}"), format!("v{index}")).await;
    }
    grid.settled(leader).await;
    for node in grid.nodes.values() {
        assert_eq!(read(&node.shard, "o49").unwrap(), "v49");
        let told: Vec<u64> = node.changes.lock().unwrap().clone();
        assert_eq!(told, (1..=50).collect::<Vec<_>>(), "changes are told in order, once");
    }

    let down = grid.crash(leader).await;
    let next = grid.leader().await;
    assert_ne!(next, leader);
    grid.shard(next).read_barrier().await.unwrap();
    assert_eq!(read(grid.shard(next), "o0").unwrap(), "v0");
    write(grid.shard(next), "o0", "new").await;

    grid.restart(down).await;
    grid.settled(next).await;
    assert_eq!(read(grid.shard(leader), "o0").unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_in_memory_is_applied_everywhere_and_survives_leader_failure() {
    a_write_is_applied_everywhere_and_outlives_its_leader(Layers::Memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_on_disk_is_applied_everywhere_and_survives_leader_failure() {
    a_write_is_applied_everywhere_and_outlives_its_leader(Layers::Disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_rejects_writes_and_barriers_and_reports_the_leader() {
    let grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    let follower = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let mut known = grid.shard(follower).status();
    // A new replica hears of its leader before it has the membership, which names the leader's node.
    let following = known.wait_for(|status| status.role == Role::Following && status.serving.is_some());
    let serving = tokio::time::timeout(TIMEOUT, following).await.unwrap().unwrap().serving;
    assert_eq!(serving, Some(NodeId(leader)));
    for refused in [
        grid.shard(follower).write(put("alice", "1")).await.map(drop),
        grid.shard(follower).read_barrier().await,
    ] {
        assert!(matches!(refused, Err(Error::NotLeader { serving: Some(NodeId(node)) }) if node == leader));
    }
}

/// Crashes all nodes but one and waits until that node reports no leader. Then restarts the others and waits
/// until it reports a leader again.
async fn loses_the_others_for_a_while(grid: &mut Grid, node: u64) {
    let others: Vec<u64> = grid.nodes.keys().copied().filter(|other| *other != node).collect();
    let mut known = grid.shard(node).status();
    let mut down = Vec::new();
    for node in others {
        down.push(grid.crash(node).await);
    }
    let alone = known.wait_for(|status| status.role == Role::Leaderless && status.serving.is_none());
    tokio::time::timeout(TIMEOUT, alone).await.unwrap().unwrap();
    for node in down {
        grid.restart(node).await;
    }
    grid.leader().await;
    let served = known.wait_for(|status| status.serving.is_some());
    tokio::time::timeout(TIMEOUT, served).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_follower_reports_no_leader_and_follows_again_after_reconnecting() {
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    let last = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let mut known = grid.shard(last).status();
    let following = known.wait_for(|status| status.role == Role::Following);
    tokio::time::timeout(TIMEOUT, following).await.unwrap().unwrap();
    loses_the_others_for_a_while(&mut grid, last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_reports_lost_quorum_and_service_resumes_when_quorum_returns() {
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "alice", "1").await;
    loses_the_others_for_a_while(&mut grid, leader).await;
    let serving = grid.leader().await;
    assert_eq!(read(grid.shard(serving), "alice"), Some("1".into()));
}

/// The leader's heartbeats are acknowledged even when there are no writes.
#[tokio::test(flavor = "multi_thread")]
async fn idle_leader_continues_serving() {
    let grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    let mut known = grid.shard(leader).status();
    let ended = known.wait_for(|status| status.role != Role::Serving);
    let ended = tokio::time::timeout(4 * options().election_max, ended).await;
    assert!(ended.is_err(), "{:?}", ended.map(|status| status.map(|status| status.role)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_confirms_no_read_after_another_has_taken_over() {
    let options = RaftShardOptions { deadline: Duration::from_secs(3), ..options() };
    let grid = Grid::bootstrap(Layers::Memory, 3, options).await;
    let old = grid.leader().await;
    write(grid.shard(old), "alice", "old").await;
    let others: BTreeSet<u64> = grid.nodes.keys().copied().filter(|node| *node != old).collect();
    let names: Vec<String> = others.iter().map(|node| name(*node)).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    grid.network.partition(&[&name(old)], &names);

    let new = grid.leader_among(&others).await;
    write(grid.shard(new), "alice", "new").await;
    let confirmed = grid.shard(old).read_barrier().await;
    assert!(confirmed.is_err(), "a leader without a quorum confirmed a read");
    assert_eq!(read(grid.shard(old), "alice").unwrap(), "old");

    grid.network.heal();
    grid.settled(new).await;
    assert_eq!(read(grid.shard(old), "alice").unwrap(), "new");
}

/// The schedule that would expose a restarted voter forgetting the lease that it granted: the third replica,
/// long isolated, requests its vote while the old leader still serves reads under that lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_voter_honours_the_lease_that_it_granted_before() {
    let options = RaftShardOptions {
        election_min: Duration::from_secs(3),
        election_max: Duration::from_secs(4),
        // A read without a lease must not delay the campaigns below.
        request_deadline: Duration::from_secs(2),
        ..options()
    };
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options.clone()).await;
    let old = grid.leader().await;
    write(grid.shard(old), "alice", "old").await;
    let others: Vec<u64> = grid.nodes.keys().copied().filter(|node| *node != old).collect();
    let [voter, absent] = others[..] else { panic!("three nodes") };
    grid.settled(old).await;
    grid.network.partition(&[&name(absent)], &[&name(old), &name(voter)]);
    tokio::time::sleep(options.election_max + options.heartbeat).await;

    let down = grid.crash(voter).await;
    grid.restart(down).await;
    // The name now refers to a new session. Disconnect it before the leader contacts it.
    grid.network.partition(&[&name(old)], &[&name(voter)]);
    let (mut reads, mut taken_over) = (0, false);
    let end = Instant::now() + 4 * options.election_max;
    let mut campaign = Instant::now();
    while Instant::now() < end && !taken_over {
        if Instant::now() >= campaign {
            campaign += Duration::from_millis(500);
            grid.shard(absent).campaign().await.unwrap();
        }
        taken_over = others.iter().any(|node| status(grid.shard(*node)).role == Role::Serving);
        let read = grid.shard(old).read_barrier().await.is_ok();
        assert!(!(taken_over && read), "the old leader reads after another one serves");
        reads += u32::from(read);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(reads > 0, "the old leader had no lease: nothing was tried");
    let seen = others.iter().map(|node| status(grid.shard(*node))).collect::<Vec<_>>();
    assert!(taken_over, "nobody took over: {seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_writers_share_log_entries() {
    let grid = Grid::bootstrap(Layers::Disk, 3, options()).await;
    let leader = grid.shard(grid.leader().await).clone();
    let before = status(&leader).last_log_index.unwrap();
    let writers: Vec<_> = (0..1000)
        .map(|index| leader.write(put(&format!("o{index}"), format!("v{index}"))))
        .map(tokio::spawn)
        .collect();
    for writer in writers {
        writer.await.unwrap().unwrap();
    }
    leader.read_barrier().await.unwrap();
    assert_eq!(leader.view().revision(), 1000);
    let mut known = leader.status();
    let counted = known.wait_for(|status| status.last_log_index > Some(before));
    let entries =
        tokio::time::timeout(TIMEOUT, counted).await.unwrap().unwrap().last_log_index.unwrap() - before;
    assert!(entries < 200, "{entries} entries for 1000 commands");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_exceeding_the_byte_budget_are_rejected_as_busy() {
    let options = RaftShardOptions { inflight_bytes: 10_000, ..options() };
    let grid = Grid::bootstrap(Layers::Memory, 1, options).await;
    let shard = grid.shard(1);
    assert!(matches!(shard.write(put("big", vec![0; 20_000])).await, Err(Error::Busy(_))));
    write(shard, "small", vec![0; 5_000]).await;
    // A completed write releases its share of the budget.
    write(shard, "small", vec![1; 5_000]).await;
}

async fn fill(grid: &Grid, leader: u64, objects: usize) {
    for index in 0..objects {
        write(grid.shard(leader), &format!("o{index}"), vec![index as u8; 10_000]).await;
    }
}

/// Returns the state derived from the objects: the history, the expiry deadlines and the index results.
fn derived(shard: &Shard) -> (HistoryBounds, Vec<Change>, Vec<Due>, Vec<String>) {
    let view = shard.view();
    let history = view.history().unwrap();
    let changes = view.changes(history.oldest, u64::MAX, Direction::Forward).map(Result::unwrap).collect();
    let (everything, query) = (
        Selection::all(),
        IndexQuery { name: "n".into(), from: std::ops::Bound::Unbounded, to: std::ops::Bound::Unbounded },
    );
    let found = view.find(&query, &everything, None).unwrap();
    let found = found.map(|row| row.unwrap().1.object.to_string()).collect();
    (history, changes, view.due(0, u64::MAX, 100).unwrap(), found)
}

async fn upkeep(shard: &Shard, upkeep: Upkeep) {
    shard.write(Command { rid: None, operation: Operation::Upkeep(upkeep) }).await.unwrap();
}

async fn a_replica_is_replaced_through_a_snapshot(layers: Layers) {
    let options = RaftShardOptions { keep_entries: 0, ..options() };
    let mut grid = Grid::bootstrap(layers, 3, options).await;
    let leader = grid.leader().await;
    fill(&grid, leader, 200).await;
    let index = IndexSpec { name: "n".into(), source: IndexSource::Path("/n".into()) };
    let retain = Retain { count: 150, ..Retain::default() };
    let settings = Settings { history: Some(retain), indexes: vec![index] };
    upkeep(grid.shard(leader), Upkeep::Configure(settings)).await;
    upkeep(grid.shard(leader), Upkeep::IndexStep).await;
    for (object, value, ttl_ms) in [("n2", "{\"n\":2}", None), ("n1", "{\"n\":1}", Some(3_600_000))] {
        let mut command = put(object, value);
        if let Operation::Put { ttl_ms: wanted, .. } = &mut command.operation {
            *wanted = ttl_ms;
        }
        grid.shard(leader).write(command).await.unwrap();
    }
    let before = derived(grid.shard(leader));
    assert_eq!((before.0.oldest, before.0.last, before.1.len(), before.2.len()), (53, 202, 150, 1));
    assert_eq!(before.3, ["n1", "n2"]);
    grid.shard(leader).snapshot().await.unwrap();
    let mut known = grid.shard(leader).status();
    let purged = known.wait_for(|status| status.purged_log_index > Some(100));
    tokio::time::timeout(TIMEOUT, purged).await.expect("the log is purged behind the snapshot").unwrap();

    let gone = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    drop(grid.crash(gone).await);
    grid.start(4, 40).await;
    let shard = grid.shard(leader).clone();
    shard.add_learner(ReplicaId(40), NodeId(4)).await.unwrap();
    shard.add_learner(ReplicaId(40), NodeId(4)).await.unwrap();
    let index = shard.applied().unwrap().index;
    grid.shard(4).wait_applied(index, TIMEOUT).await.unwrap();
    assert_eq!(read(grid.shard(4), "o150").unwrap(), vec![150; 10_000]);
    assert_eq!(derived(grid.shard(4)), before);

    let (add, remove) = (BTreeSet::from([ReplicaId(40)]), BTreeSet::from([ReplicaId(gone)]));
    shard.change_membership(add.clone(), remove.clone()).await.unwrap();
    shard.change_membership(add, remove).await.unwrap();
    let mut known = shard.status();
    let changed = known
        .wait_for(|status| status.voters.contains(&(ReplicaId(40), NodeId(4))) && status.voters.len() == 3);
    tokio::time::timeout(TIMEOUT, changed).await.expect("the new replica votes").unwrap();
    write(&shard, "after", "replaced").await;
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(4), "after").unwrap(), "replaced");

    // The new replica has its own snapshot to restart from.
    let down = grid.crash(4).await;
    grid.restart(down).await;
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(4), "o0").unwrap(), vec![0; 10_000]);
    let after = derived(grid.shard(4));
    assert_eq!((after.0.oldest, after.1.len(), after.2, after.3), (54, 150, before.2, before.3));
}

/// Simulates a replica killed while its disk was slow: the data was written, but the log was not.
async fn data_ahead_of_the_log_are_gone_on_from(layers: Layers) {
    let mut grid = Grid::bootstrap(layers, 3, options()).await;
    let leader = grid.leader().await;
    for index in 0..10 {
        write(grid.shard(leader), &format!("o{index}"), "v").await;
    }
    grid.settled(leader).await;
    let follower = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let applied = grid.shard(follower).applied().unwrap().index;
    let down = grid.crash(follower).await;
    down.lose_log_after(applied - 3);
    grid.restart(down).await;
    assert!(grid.shard(follower).applied().unwrap().index >= applied);
    write(grid.shard(leader), "after", "v").await;
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(follower), "after").unwrap(), "v");
    // Restart again, from the recovered state.
    let down = grid.crash(follower).await;
    grid.restart(down).await;
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(follower), "o9").unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_in_memory_recovers_when_its_data_is_ahead_of_the_log() {
    data_ahead_of_the_log_are_gone_on_from(Layers::Memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_on_disk_recovers_when_its_data_is_ahead_of_the_log() {
    data_ahead_of_the_log_are_gone_on_from(Layers::Disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_in_memory_is_replaced_through_a_snapshot() {
    a_replica_is_replaced_through_a_snapshot(Layers::Memory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_on_disk_is_replaced_through_a_snapshot() {
    a_replica_is_replaced_through_a_snapshot(Layers::Disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn returning_follower_catches_up_from_an_automatic_snapshot() {
    let options = RaftShardOptions { keep_entries: 0, snapshot_entries: 50, ..options() };
    let mut grid = Grid::bootstrap(Layers::Disk, 3, options).await;
    let leader = grid.leader().await;
    write(grid.shard(leader), "first", "1").await;
    grid.settled(leader).await;
    let away = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let down = grid.crash(away).await;
    fill(&grid, leader, 200).await;
    let mut known = grid.shard(leader).status();
    let purged = known.wait_for(|status| status.purged_log_index > Some(50));
    tokio::time::timeout(TIMEOUT, purged).await.expect("a snapshot was due").unwrap();

    grid.restart(down).await;
    grid.settled(leader).await;
    assert_eq!(read(grid.shard(away), "o199").unwrap(), vec![199; 10_000]);
    assert_eq!(read(grid.shard(away), "first").unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_on_request_and_removed_learners_are_forgotten() {
    let mut grid = Grid::bootstrap(Layers::Memory, 3, options()).await;
    let leader = grid.leader().await;
    let next = grid.nodes.keys().copied().find(|node| *node != leader).unwrap();
    let refused = grid.shard(leader).transfer_leader(ReplicaId(99)).await;
    assert!(matches!(refused, Err(Error::Invalid(_))));
    grid.shard(leader).transfer_leader(ReplicaId(next)).await.unwrap();
    assert_eq!(grid.leader_among(&BTreeSet::from([next])).await, next);

    grid.start(4, 4).await;
    let shard = grid.shard(next);
    shard.add_learner(ReplicaId(4), NodeId(4)).await.unwrap();
    grid.settled(next).await;
    let progress = shard.progress();
    assert!(progress.iter().any(|peer| peer.replica == ReplicaId(4)), "{progress:?}");
    shard.remove_learner(ReplicaId(4)).await.unwrap();
    shard.remove_learner(ReplicaId(4)).await.unwrap();
    let mut known = shard.status();
    let forgotten = known.wait_for(|status| status.learners.is_empty());
    tokio::time::timeout(TIMEOUT, forgotten).await.expect("the learner is removed").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn misaddressed_and_malformed_messages_are_rejected() {
    let grid = Grid::bootstrap(Layers::Memory, 2, options()).await;
    let ask = |version: u8, kind: u8, group: u64, target: u64| {
        let mut message = vec![1, version, kind];
        for number in [group, target, 1] {
            message.extend(number.to_le_bytes());
        }
        grid.nodes[&1].links.request(PeerId(2), Class::Control, message.into(), TIMEOUT)
    };
    for (refused, reason) in [
        (ask(1, 3, 99, 2).await, "no replica of group 99"),
        (ask(1, 3, GROUP.0, 5).await, "this node has replica 2 of the group"),
        (ask(9, 3, GROUP.0, 2).await, "malformed message version"),
        (ask(1, 77, GROUP.0, 2).await, "malformed message kind"),
        (ask(1, 3, GROUP.0, 2).await, "malformed message"),
    ] {
        let Err(odgm_transport::Error::Refused(said)) = refused else { panic!("{refused:?}") };
        assert!(said.contains(reason), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_replica_rejects_requests_and_can_be_closed_again() {
    let grid = Grid::bootstrap(Layers::Memory, 1, options()).await;
    let shard = grid.shard(1);
    tokio::time::timeout(TIMEOUT, shard.close()).await.unwrap();
    assert_eq!(status(shard).role, Role::Stopped);
    assert!(shard.write(put("alice", "1")).await.is_err());
    assert!(shard.read_barrier().await.is_err());
    tokio::time::timeout(TIMEOUT, shard.close()).await.unwrap();
    assert_eq!(shard.group(), GROUP);
}

/// Over links of equal bandwidth, a large entry reaches all followers at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn leader_keeps_leadership_while_all_followers_write_to_slow_disks() {
    let grid = Grid::bootstrap(Layers::Disk, 3, options()).await;
    let leader = grid.leader().await;
    let shard = grid.shard(leader);
    write(shard, "alice", "1").await;
    grid.settled(leader).await;
    let term = status(shard).term;
    // After a follower has answered one heartbeat of this leader with disk access, it answers later ones
    // without.
    tokio::time::sleep(3 * options().heartbeat).await;
    let followers = grid.nodes.iter().filter(|(node, _)| **node != leader);
    let held: Vec<_> = followers.map(|(_, node)| node.disk.hold()).collect();
    let writing = tokio::spawn(shard.write(put("alice", "2")));
    let end = Instant::now() + 3 * options().election_max;
    while Instant::now() < end {
        shard.read_barrier().await.expect("it leads");
        assert_eq!(read(shard, "alice").unwrap(), "1");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    drop(held);
    writing.await.unwrap().expect("it is written");
    assert_eq!((grid.leader().await, status(shard).term), (leader, term));
}
