//! Builds the components of a node, each with the handles that it uses. This module runs no tasks.

pub(crate) mod activity;
pub(crate) mod inventory;

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_server::replication::ShardFactory;
use odgm_shard_server::replication::mst::MstRouter;
use odgm_shard_server::replication::raft::{RaftRouter, RaftShardOptions};
use odgm_shard_server::shard::{Budget, CaptureRouter};
use odgm_shard_server::supervision::Supervisor;
use odgm_transport::Session;
use tokio::sync::watch;

use crate::admin::handles::Admin;
use crate::clients::access_status::AccessStatus;
use crate::clients::endpoint::ClientEndpoint;
use crate::clients::reach::ClientReach;
use crate::consistency::state::Consistency;
use crate::context::activity::Activity;
use crate::context::inventory::InventoryCache;
use crate::directory::enrolment::Enrolment;
use crate::directory::identity::Identity;
use crate::directory::stores::Stores;
use crate::disk::local::LocalDisk;
use crate::fleet::Fleet;
use crate::member::Member;
use crate::membership::survey::known::{OtherClusters, Survey};
use crate::repartition::state::Repartitions;
use crate::shards::host::ShardHost;
use crate::shards::local::LocalReplicas;

/// All components of a node. Only code that starts them, dispatches to them or reports on them gets all.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) member: Arc<Member>,
    pub(crate) host: Arc<ShardHost>,
    pub(crate) disk: Arc<LocalDisk>,
    pub(crate) admin: Arc<Admin>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) clients: Arc<ClientEndpoint>,
    pub(crate) access: AccessStatus,
    pub(crate) client_reach: Arc<ClientReach>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) inventory: Arc<InventoryCache>,
}

impl NodeContext {
    /// Creates the components of a node that has just opened its storage and its sessions.
    pub(crate) fn new(
        member: Arc<Member>,
        stores: Arc<Stores>,
        identity: Identity,
        clients: Arc<ClientEndpoint>,
        earlier_election_max: Duration,
    ) -> anyhow::Result<Self> {
        let (config, client) = (&member.config, clients.clone() as Arc<dyn Session>);
        let budget = Budget::new(config.limits.inflight_bytes.bytes());
        budget.traffic().keep_slower_than(config.limits.slow_request.duration());
        let disk = Arc::new(LocalDisk {
            member: member.clone(),
            stores: stores.clone(),
            budget: budget.clone(),
            raft_router: RaftRouter::new(member.links.clone()),
            mst_router: MstRouter::with_liveness(member.liveness.clone()),
        });
        let factory = ShardFactory {
            node: member.node,
            raft_router: disk.raft_router.clone(),
            mst_router: disk.mst_router.clone(),
            raft: RaftShardOptions { earlier_election_max, ..config.raft_options() },
            writes: config.write_options(),
        };
        let volume = stores.volume_guard(&disk.raft_router)?;
        let enrolment = Enrolment::new(stores.disk.clone(), stores.dir.clone(), identity);
        let client_reach = Arc::new(ClientReach::open(&client, &config.cluster.root)?);
        let replicas = LocalReplicas {
            client_reach: client_reach.clone(),
            member: member.clone(),
            stores: stores.clone(),
            enrolment: enrolment.clone(),
            client: client.clone(),
        };
        let supervisor = Supervisor::new(Arc::new(replicas), stores.clone(), volume.clone(), &factory);
        let host = Arc::new(ShardHost {
            member: member.clone(),
            stores: stores.clone(),
            factory,
            volume,
            supervisor: supervisor.clone(),
            enrolment,
            client: client.clone(),
            captures: CaptureRouter::new(client.clone(), config.limits.inflight_bytes.bytes())
                .with_liveness(member.liveness.clone()),
            budget,
            consistency: Arc::new(Consistency::new(member.clone(), supervisor)),
            readiness: watch::Sender::default(),
            renewals: tokio::sync::Mutex::default(),
        });
        let known = OtherClusters::default();
        let survey = Arc::new(Survey {
            member: member.clone(),
            stores: stores.clone(),
            clients: clients.clone(),
            known,
        });
        let admin = Arc::new(Admin {
            member: member.clone(),
            clients: clients.clone(),
            consistency: host.consistency.clone(),
            fleet: Arc::new(Fleet::new(member.clone())),
            repartitions: Arc::new(Repartitions::new(member.clone(), client.clone())),
            survey: survey.clone(),
            stores,
        });
        let (access, activity, inventory) = Default::default();
        Ok(NodeContext {
            member,
            host,
            disk,
            admin,
            survey,
            clients,
            access,
            client_reach,
            activity,
            inventory,
        })
    }
}
