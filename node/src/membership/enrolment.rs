//! Whether this node is a member of a cluster, and of which. It is on disk before anybody is told, and never changes.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use odgm_shard::cluster::NodeRecord;
use odgm_shard::object::NodeId;
use odgm_storage::disk::Disk;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use uuid::Uuid;

use crate::membership::identity::{Identity, Membership};

/// The membership, and the file that holds it.
#[derive(Debug)]
pub(crate) struct Enrolment {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Mutex<Identity>,
    known: watch::Sender<Option<Membership>>,
    /// Why this node is no member yet.
    waiting: Mutex<String>,
}

impl Enrolment {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, identity: Identity) -> Arc<Self> {
        let known = watch::Sender::new(identity.membership.clone());
        Arc::new(Enrolment { disk, dir, identity: Mutex::new(identity), known, waiting: Mutex::default() })
    }

    /// This node.
    pub(crate) fn node(&self) -> NodeId {
        self.identity.lock().unpoisoned().node
    }

    /// The membership; `None` until this node is a member.
    pub(crate) fn membership(&self) -> watch::Receiver<Option<Membership>> {
        self.known.subscribe()
    }

    /// The cluster; `None` until this node is a member.
    pub(crate) fn cluster(&self) -> Option<Uuid> {
        self.known.borrow().as_ref().map(|membership| membership.cluster)
    }

    /// Notes why this node is no member yet.
    pub(crate) fn set_waiting_reason(&self, reason: String) {
        *self.waiting.lock().unpoisoned() = reason;
    }

    /// Why this node is no member yet; empty when nothing is known.
    pub(crate) fn waiting_reason(&self) -> String {
        self.waiting.lock().unpoisoned().clone()
    }

    /// Becomes an initial member of a new cluster. A repeat changes nothing. Waits for the disk.
    pub(crate) fn bootstrap(&self, cluster: Uuid, members: &[NodeRecord]) -> Result<(), String> {
        let me = self.node();
        let record = members
            .iter()
            .find(|member| member.id == me)
            .ok_or_else(|| format!("node {me} is not among the initial members"))?;
        self.save(Membership {
            cluster,
            system_replica: record.system_replica,
            initial_members: members.to_vec(),
        })
    }

    /// Joins a cluster that exists. A repeat changes nothing. Waits for the disk.
    pub(crate) fn join(&self, cluster: Uuid, record: &NodeRecord) -> Result<(), String> {
        if record.id != self.node() {
            return Err(format!("the record is of node {}, this is node {}", record.id, self.node()));
        }
        self.save(Membership { cluster, system_replica: record.system_replica, initial_members: Vec::new() })
    }

    fn save(&self, membership: Membership) -> Result<(), String> {
        let mut identity = self.identity.lock().unpoisoned();
        match &identity.membership {
            Some(present) if *present == membership => return Ok(()),
            Some(present) => return Err(format!("this node belongs to cluster {} already", present.cluster)),
            None => {}
        }
        let updated = Identity { membership: Some(membership.clone()), ..identity.clone() };
        updated.save(&self.disk, &self.dir).map_err(|error| format!("{error:#}"))?;
        *identity = updated;
        drop(identity);
        tracing::info!(cluster = %membership.cluster, "this node belongs to its cluster");
        self.known.send_replace(Some(membership));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use odgm_shard::cluster::program::Program;
    use odgm_shard::object::ReplicaId;
    use odgm_storage::disk::RealDisk;

    #[test]
    fn a_member_stays_what_it_is_and_remembers_it() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let identity = Identity::open(&disk, dir.path()).unwrap();
        let enrolment = Enrolment::new(disk.clone(), dir.path().to_path_buf(), identity);
        let record = NodeRecord {
            id: enrolment.node(),
            name: "a".into(),
            zone: String::new(),
            system_replica: ReplicaId(1),
            drained: false,
            program: Program::default(),
        };
        let (one, two) = (Uuid::from_u128(1), Uuid::from_u128(2));
        enrolment.bootstrap(one, std::slice::from_ref(&record)).unwrap();
        enrolment.bootstrap(one, std::slice::from_ref(&record)).unwrap();
        assert!(enrolment.bootstrap(two, std::slice::from_ref(&record)).unwrap_err().contains("already"));
        assert!(enrolment.join(two, &record).unwrap_err().contains("already"));
        let kept = Identity::open(&disk, dir.path()).unwrap().membership.unwrap();
        assert_eq!((kept.cluster, kept.initial_members), (one, vec![record]));
    }

    #[test]
    fn a_node_that_is_not_listed_does_not_become_a_member() {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let identity = Identity::open(&disk, dir.path()).unwrap();
        let enrolment = Enrolment::new(disk, dir.path().to_path_buf(), identity);
        assert!(enrolment.bootstrap(Uuid::from_u128(1), &[]).is_err());
        assert_eq!(enrolment.cluster(), None);
    }
}
