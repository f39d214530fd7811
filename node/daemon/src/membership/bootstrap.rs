//! Bootstrap: the node named by `cluster.bootstrap` forms a cluster from all expected nodes, exactly once.
//!
//! 1. The bootstrap node waits until all expected nodes respond, with distinct names and without data.
//! 2. It stores the list of initial members and sends it to each member, which also stores it.
//! 3. Every initial member starts the system shard with this list as the first Raft membership.
//!
//! A node that stops partway resumes after a restart: every initial member sends the list to the members that
//! do not have it yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::{ClusterMap, NodeRecord, transaction};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::Command;
use odgm_transport::endpoint;
use odgm_transport::link::{Links, PeerId, RpcError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::config::{Configuration, ORDINAL};
use crate::directory::enrolment::Enrolment;
use crate::directory::identity::Membership;
use crate::directory::stores::Stores;
use crate::member::Member;
use crate::member::system::SystemShard;
use crate::peers::messages::{Hello, NodeReply, NodeRequest, hello_all};

/// Delay before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before the initial members that have not replied are notified again.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a running node redials this one.
const REDIAL: Duration = Duration::from_millis(500);
/// The time in which a listed node connects over a slow link.
const SLOW_CONNECT: Duration = Duration::from_millis(1500);
/// How long a node that would form a cluster alone waits for any of its listed peers.
const SILENT_PEERS: Duration = Duration::from_secs(5);

/// Whether this node is the bootstrap node.
async fn is_bootstrap_node(config: &Configuration) -> anyhow::Result<bool> {
    if config.cluster.bootstrap == config.node.name {
        return Ok(true);
    }
    let config = config.clone();
    // This may resolve host names.
    Ok(tokio::task::spawn_blocking(move || config.is_alone()).await?)
}

/// Refuses to form a new cluster on a node that still holds data of an earlier cluster. A node that is
/// already a member is unaffected.
///
/// # Errors
/// Describes where the data is and what to do.
pub(crate) fn check_no_old_data(stores: &Stores, enrolment: &Enrolment) -> Result<(), String> {
    match &stores.old_data {
        Some(holder) if enrolment.cluster().is_none() => Err(format!(
            "{} holds data of an earlier cluster; refusing to bootstrap a new cluster: see \"Existing data \
             prevents bootstrap\" in docs/operate/operations.md",
            holder.display()
        )),
        _ => Ok(()),
    }
}

/// Waits until this node is a cluster member, either by bootstrapping the cluster or by being notified by
/// another node. `opened` is a time at which the cluster session was open.
pub(crate) async fn wait_for_membership(
    config: &Configuration,
    links: &Arc<Links>,
    stores: &Stores,
    enrolment: &Arc<Enrolment>,
    opened: Instant,
) -> anyhow::Result<()> {
    let mut membership = enrolment.membership();
    if membership.borrow().is_some() {
        return Ok(());
    }
    if !is_bootstrap_node(config).await? {
        tracing::info!(
            bootstrap = config.cluster.bootstrap,
            "waiting for the bootstrap node, or to be added to a cluster"
        );
        let held = check_no_old_data(stores, enrolment).err();
        enrolment.set_waiting_reason(held.unwrap_or_else(|| {
            format!(
                "{} has not bootstrapped a cluster, and `odgm node replace` or `undrain` has not added this node",
                config.cluster.bootstrap
            )
        }));
        membership.wait_for(Option::is_some).await?;
        return Ok(());
    }
    let (mut told, mut peers) = (String::new(), links.watch());
    while membership.borrow().is_none() {
        let waiting = match try_bootstrap(config, links, stores, enrolment, opened).await {
            Ok(()) => break,
            Err(reason) => reason,
        };
        if waiting != told {
            tracing::info!(reason = waiting, "not bootstrapping the cluster yet");
            enrolment.set_waiting_reason(waiting.clone());
            told = waiting;
        }
        tokio::select! {
            _ = tokio::time::timeout(RETRY_INTERVAL, membership.changed()) => {}
            Ok(()) = peers.changed() => {}
        }
    }
    Ok(())
}

async fn try_bootstrap(
    config: &Configuration,
    links: &Links,
    stores: &Stores,
    enrolment: &Arc<Enrolment>,
    opened: Instant,
) -> Result<(), String> {
    check_no_old_data(stores, enrolment)?;
    let (observed, others) = (opened.elapsed(), hello_all(links).await);
    let members = initial_members(config, enrolment.node(), &others)?;
    if observed < observation(config, others.len()) {
        return Err("waiting for the members of an existing cluster to connect".to_owned());
    }
    let cluster = Uuid::new_v4();
    let enrolment = enrolment.clone();
    tokio::task::spawn_blocking(move || enrolment.bootstrap(cluster, &members))
        .await
        .map_err(|error| error.to_string())?
}

/// Returns how long the cluster port must have been open before a cluster is formed. The expected nodes alone prove
/// nothing: a cluster may have grown beyond them, and this node may be its founder on an empty disk.
fn observation(config: &Configuration, responding: usize) -> Duration {
    let cluster = &config.cluster;
    let listed = cluster.peers.iter().filter(|peer| !endpoint::is_own(&cluster.listen, peer)).count();
    // A pattern stands for any number of nodes.
    let is_open = cluster.peers.iter().any(|peer| peer.contains(ORDINAL));
    match responding {
        _ if cluster.peers.is_empty() => Duration::ZERO,
        0 if listed > 0 => SILENT_PEERS,
        1.. if responding >= listed && !is_open => REDIAL,
        _ => SLOW_CONNECT,
    }
}

fn initial_members(config: &Configuration, me: NodeId, others: &[Hello]) -> Result<Vec<NodeRecord>, String> {
    if let Some(member) = others.iter().find(|other| other.cluster.is_some()) {
        return Err(format!(
            "{} already belongs to a cluster: this node has no data and is waiting to be added by `odgm node replace` or `undrain`",
            member.name
        ));
    }
    if let Some(holder) = others.iter().find(|other| other.holds_data) {
        return Err(format!(
            "{} holds data of an earlier cluster: see its log for the location",
            holder.name
        ));
    }
    let mut by_name: BTreeMap<&str, (NodeId, &str, Program)> = BTreeMap::new();
    by_name.insert(&config.node.name, (me, &config.node.zone, Program::this()));
    for other in others {
        if by_name.insert(&other.name, (other.node, &other.zone, other.program.clone())).is_some() {
            return Err(format!("two nodes are named {}", other.name));
        }
    }
    let expected = config.cluster.expected_nodes as usize;
    if by_name.len() != expected {
        return Err(format!("{} of {expected} expected nodes are responding", by_name.len()));
    }
    Ok((1..)
        .zip(by_name)
        .map(|(replica, (name, (id, zone, program)))| NodeRecord {
            id,
            name: name.to_owned(),
            zone: zone.to_owned(),
            system_replica: ReplicaId(replica),
            drained: false,
            // A new cluster has no earlier version to return to, so it starts with the newest formats.
            program: program.with_manual(None),
        })
        .collect())
}

/// Sends the list of initial members to each of them, retrying until all have it.
pub(crate) async fn notify_initial_members(links: &Links, me: NodeId, membership: &Membership) {
    let mut missing: Vec<&NodeRecord> =
        membership.initial_members.iter().filter(|member| member.id != me).collect();
    let request =
        NodeRequest::Bootstrap { cluster: membership.cluster, members: membership.initial_members.clone() };
    while !missing.is_empty() {
        let mut still = Vec::new();
        for member in missing {
            match links.ask(PeerId(member.id.0), &request).await {
                Ok(NodeReply::Done) => {}
                Err(RpcError::Rejected(reason)) => {
                    tracing::error!(node = member.name, reason, "an initial member refused to join");
                }
                Ok(_) | Err(_) => still.push(member),
            }
        }
        missing = still;
        tokio::time::sleep(NOTIFY_INTERVAL).await;
    }
}

/// Notifies nodes that are listed in the records but have not joined yet. Idempotent.
async fn notify_new_members(links: &Links, cluster: Uuid, map: &ClusterMap) {
    for hello in hello_all(links).await.into_iter().filter(|hello| hello.cluster.is_none()) {
        let Some(node) = map.nodes.get(&hello.node) else { continue };
        let request = NodeRequest::Join { cluster, record: node.record.clone() };
        match links.ask(PeerId(hello.node.0), &request).await {
            Ok(NodeReply::Done) => tracing::info!(node = hello.name, "a new node joined"),
            other => tracing::warn!(node = hello.name, ?other, "a new node has not joined yet"),
        }
    }
}

/// Notifies new members of their membership while this node serves the system shard. Runs until the node
/// stops.
pub(crate) async fn follow_new_members(member: Arc<Member>, system: Arc<SystemShard>, cluster: Uuid) {
    loop {
        if system.serves() {
            let map = system.map().borrow().clone();
            notify_new_members(&member.links, cluster, &map).await;
        }
        tokio::select! {
            () = member.stop.cancelled() => return,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
    }
}

/// Writes the initial cluster records, if this node is the first to serve the system shard.
pub(crate) async fn write_first_records(
    system: Arc<SystemShard>,
    initial_members: Vec<NodeRecord>,
    stop: CancellationToken,
) {
    let mut map = system.map();
    while map.borrow_and_update().counters.is_none() {
        if system.serves() && !initial_members.is_empty() {
            let command = Command { rid: None, operation: transaction::bootstrap(&initial_members) };
            if let Err(error) = system.raft.write(command).await {
                tracing::debug!(%error, "failed to write the initial cluster records; retrying");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            _ = tokio::time::timeout(Duration::from_millis(100), map.changed()) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(expected: u32) -> Configuration {
        let mut config = Configuration::default();
        config.cluster.expected_nodes = expected;
        config
    }

    fn other(id: u64, name: &str, cluster: Option<Uuid>) -> Hello {
        Hello {
            node: NodeId(id),
            name: name.into(),
            zone: String::new(),
            cluster,
            you_were_replaced: false,
            you_are_member: false,
            holds_data: false,
            auto_join: false,
            program: Program::default(),
        }
    }

    #[test]
    fn cluster_is_formed_from_exactly_the_expected_nodes() {
        let members = |others: &[Hello]| initial_members(&config(3), NodeId(1), others);
        assert!(members(&[]).unwrap_err().contains("1 of 3"));
        assert!(members(&[other(2, "a", None)]).unwrap_err().contains("2 of 3"));
        let initial = members(&[other(2, "a", None), other(3, "b", None)]).unwrap();
        assert_eq!(initial.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(), ["a", "b", "odgm-0"]);
        let four = [other(2, "a", None), other(3, "b", None), other(4, "c", None)];
        assert!(members(&four).unwrap_err().contains("4 of 3"));
    }

    #[test]
    fn a_founder_waits_longer_while_a_listed_node_may_be_missing() {
        let two = ["tcp/a:1", "tcp/b:1"];
        for (peers, responding, wait) in [
            (&[][..], 0, Duration::ZERO),
            (&two, 0, SILENT_PEERS),
            (&two, 1, SLOW_CONNECT),
            (&two, 2, REDIAL),
            (&[format!("tcp/odgm-{ORDINAL}:1").as_str()], 2, SLOW_CONNECT),
        ] {
            let mut config = config(1);
            config.cluster.peers = peers.iter().map(ToString::to_string).collect();
            assert_eq!(observation(&config, responding), wait, "{peers:?} {responding}");
        }
    }

    #[test]
    fn node_without_data_does_not_form_a_second_cluster() {
        let others = [other(2, "a", Some(Uuid::from_u128(9))), other(3, "b", None)];
        assert!(initial_members(&config(3), NodeId(1), &others).unwrap_err().contains("odgm node replace"));
    }

    #[test]
    fn no_cluster_is_formed_if_data_of_another_cluster_exists() {
        let holder = Hello { holds_data: true, ..other(2, "a", None) };
        let others = [holder, other(3, "b", None)];
        assert!(initial_members(&config(3), NodeId(1), &others).unwrap_err().contains("a holds data"));
    }

    #[test]
    fn two_nodes_with_the_same_name_do_not_form_a_cluster() {
        let others = [other(2, "a", None), other(3, "a", None)];
        assert!(initial_members(&config(3), NodeId(1), &others).unwrap_err().contains("named a"));
    }
}
