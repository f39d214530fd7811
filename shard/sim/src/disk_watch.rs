//! Runs the disk policy of the nodes on the simulated disks.
//!
//! Simulated logs and values are about a thousandth of the real ones, so a KiB of a simulated disk counts as a MiB.

use std::collections::BTreeMap;
use std::path::Path;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::replication::{DiskFacts, DiskPolicy, DiskReport, Role};
use odgm_shard_server::supervision;
use odgm_storage::composite::DiskMeasurement;
use odgm_storage::disk::{Disk, Space};
use odgm_storage::log::AppendOnlyLogStorage;

use super::node::{Node, Process};
use super::replica::Factory;

const SCALE: u64 = 1024;

/// Measures the disk of every running node and applies the policy.
pub(super) fn check(nodes: &BTreeMap<u64, Node>) {
    for node in nodes.values() {
        let Some(process) = node.process.as_ref().filter(|process| !process.life.is_frozen()) else {
            continue;
        };
        let Some((log, factory)) = process.log.as_ref().zip(process.factory.as_ref()) else { continue };
        let Some(liveness) = &process.liveness else { continue };
        let report = |node: u64| DiskReport::of(NodeId(node), &liveness.statuses());
        let behind = factory.raft_router.room().behind();
        let free = node.disk.free_bytes(Path::new("/")).unwrap_or(u64::MAX);
        let refused_value = process.budget.lacked_room();
        let measured = DiskMeasurement {
            reported: Space { bytes: free.saturating_mul(SCALE), ..Space::UNLIMITED },
            log: log.space(),
            snapshot_copies: 1,
            was_low: report(node.id).is_low || refused_value,
            ..DiskMeasurement::default()
        };
        let peers = factory.raft_router.links().peers().into_keys();
        let policy = DiskPolicy::decide(&DiskFacts {
            node: NodeId(node.id),
            measured,
            is_behind: !behind.is_empty(),
            refused_value,
            peers: peers.map(|peer| (NodeId(peer.0), report(peer.0))).collect(),
        });
        process.life.enter(|| liveness.update(|own| policy.describe(behind, own)));
        process.life.enter(|| apply(policy, process, factory));
    }
}

fn apply(mut policy: DiskPolicy, process: &Process, factory: &Factory) {
    policy.allowance.value_bytes /= SCALE;
    policy.allowance.snapshot_bytes /= SCALE;
    process.budget.set_room(policy.client_bytes / SCALE, "the disk of the serving node is nearly full");
    factory.raft_router.apply_disk_policy(&policy);
    factory.mst_router.room().allow(policy.allowance.clone());
    for running in process.shards().values() {
        let Some(raft) = running.raft().cloned() else { continue };
        let status = running.status();
        let nodes: Vec<NodeId> = status.voters.iter().map(|(_, node)| *node).collect();
        let serves = status.role == Role::Serving;
        let is_blocked = serves && !policy.blocking_voters(&nodes).is_empty();
        running.object.refuse_adds(is_blocked.then_some("the disks of other replicas are nearly full"));
        let successors = supervision::successors(&raft)
            .into_iter()
            .filter(|ready| policy.successors.contains(&ready.node));
        let successors: Vec<_> = successors.map(|ready| ready.replica).collect();
        if serves && !successors.is_empty() {
            // A failed transfer is retried at the next check.
            drop(running.transfer(successors));
        }
    }
}
