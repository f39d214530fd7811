//! Tables of node states, and the readiness checks that fail in each.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;

use crate::health::snapshot::fixture::{Change, DATA, ready_node};
use crate::health::snapshot::{CatchUp, NodeSnapshot};
use crate::member::Failure;
use crate::reports::readiness::Readiness;

const STATES: [Readiness; 3] = [Readiness::Starting, Readiness::Ready, Readiness::NoLongerReady];

/// Returns the failures as `check: reason`, one per line.
fn failures(readiness: Readiness, change: Change) -> String {
    let checks = super::checks(&NodeSnapshot { readiness, ..ready_node() }.with(change));
    let lines =
        checks.iter().flat_map(|check| check.failures.iter().map(|why| format!("{}: {why}", check.name)));
    lines.collect::<Vec<_>>().join("\n")
}

#[track_caller]
fn assert_one_failure(readiness: Readiness, change: Change, start: &str) {
    let found = failures(readiness, change);
    assert!(
        found.starts_with(start) && found.lines().count() == 1,
        "{readiness:?}: {found:?} is not {start:?}"
    );
}

#[test]
fn these_conditions_always_make_a_node_not_ready() {
    let cases: &[(Change, &str)] = &[
        (|node| node.is_stopping = true, "process: the node is shutting down"),
        (|node| node.failure = Some(Failure::Identity("copy".into())), "process: the node has failed: copy"),
        (|node| node.log_failure = Some("EIO".into()), "log: the log failed: EIO"),
        (
            |node| node.disk_hangs = Some(Duration::from_secs(6)),
            "disk: the disk has not completed a small write for 6 s",
        ),
        (|node| node.left_behind = [DATA].into(), "disk: shard x/0 is behind: out of disk space"),
        (|node| node.system = None, "cluster: the system shard is starting"),
        (|node| (node.system, node.cluster) = (None, None), "cluster: the node has not joined a cluster yet"),
        (|node| node.records = Arc::default(), "cluster: the cluster's records are not known yet"),
        (
            |node| node.missing_collections = vec!["y".into()],
            "collections: collection y has not been created",
        ),
        (|node| node.data().failure = Some("EIO".into()), "shards: shard x/0 failed: EIO"),
        (
            |node| (node.replicas, node.failing) = (Vec::new(), [(DATA, "EIO".into())].into()),
            "shards: shard x/0 is not running: EIO",
        ),
        (|node| node.is_system_quarantined = true, "shards: the system shard differs from the majority"),
        (|node| node.was_removed = true, "membership: this node was removed"),
        (|node| node.clients_closed = Some("another cluster".into()), "clients: another cluster"),
    ];
    for (change, start) in cases {
        for readiness in STATES {
            assert_one_failure(readiness, *change, start);
        }
    }
}

#[test]
fn these_conditions_matter_only_until_a_node_was_ready_once() {
    let cases: &[(Change, &str)] = &[
        (|node| node.replicas.clear(), "shards: shard x/0 is not running: starting"),
        (
            |node| node.data().catch_up = Some(CatchUp::NoLeaderYet("it campaigns")),
            "shards: shard x/0 has not heard from a leader",
        ),
        (
            |node| node.system.as_mut().unwrap().catch_up = Some(CatchUp::Applying { applied: 3, target: 8 }),
            "shards: shard @system/0 is catching up: applied entry 3 of 8",
        ),
        (|node| node.data().voters.clear(), "shards: shard x/0 is being copied to this node"),
        (|node| node.placement().truncate(1), "shards: shard x/0 is not serving yet"),
        (|node| node.visible_to_clients.clear(), "clients: the client session cannot reach b, c:"),
    ];
    for (change, start) in cases {
        assert_one_failure(Readiness::Starting, *change, start);
        assert_eq!(failures(Readiness::Ready, *change), "");
        assert_eq!(failures(Readiness::NoLongerReady, *change), "");
    }
}

#[test]
fn these_conditions_never_make_a_node_not_ready() {
    let cases: &[Change] = &[
        |_| {},
        |node| node.peers.clear(),
        |node| node.data().serving = None,
        |node| node.data().catch_up = None,
        |node| node.secret_differs = true,
        |node| {
            node.placement().retain(|replica| replica.node != NodeId(1));
            node.data().voters.remove(0);
            node.left_behind = [DATA].into();
        },
    ];
    for (row, change) in cases.iter().enumerate() {
        for readiness in STATES {
            assert_eq!(failures(readiness, *change), "", "row {row}");
        }
    }
}

#[test]
fn a_node_that_never_had_contact_suspects_its_secret() {
    let found = failures(Readiness::Starting, |node| (node.system, node.secret_differs) = (None, true));
    assert!(found.contains("cluster: the other nodes use a different cluster secret"), "{found}");
}
