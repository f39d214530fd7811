//! The cluster that this node belongs to, if any. The membership is persisted before it is reported, and
//! never changes.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::NodeRecord;
use odgm_storage::disk::Disk;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use uuid::Uuid;

use crate::directory::identity::{Identity, Membership};

/// The membership, and the file that holds it.
#[derive(Debug)]
pub(crate) struct Enrolment {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Mutex<Identity>,
    known: watch::Sender<Option<Membership>>,
    /// The reason why this node is not a member yet.
    waiting: Mutex<String>,
}

impl Enrolment {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf, identity: Identity) -> Arc<Self> {
        let known = watch::Sender::new(identity.membership.clone());
        Arc::new(Enrolment { disk, dir, identity: Mutex::new(identity), known, waiting: Mutex::default() })
    }

    /// Returns the id of this node.
    pub(crate) fn node(&self) -> NodeId {
        self.identity.lock().unpoisoned().node
    }

    /// Subscribes to the membership, which is `None` until this node is a member.
    pub(crate) fn membership(&self) -> watch::Receiver<Option<Membership>> {
        self.known.subscribe()
    }

    /// Returns the cluster id, or `None` until this node is a member.
    pub(crate) fn cluster(&self) -> Option<Uuid> {
        self.known.borrow().as_ref().map(|membership| membership.cluster)
    }

    /// Records why this node is not a member yet.
    pub(crate) fn set_waiting_reason(&self, reason: String) {
        *self.waiting.lock().unpoisoned() = reason;
    }

    /// Returns why this node is not a member yet, or an empty string if unknown.
    pub(crate) fn waiting_reason(&self) -> String {
        self.waiting.lock().unpoisoned().clone()
    }

    /// Becomes an initial member of a new cluster. Idempotent. Blocks on disk I/O.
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

    /// Joins an existing cluster. Idempotent. Blocks on disk I/O.
    pub(crate) fn join(&self, cluster: Uuid, record: &NodeRecord) -> Result<(), String> {
        if record.id != self.node() {
            return Err(format!("the record is for node {}, but this is node {}", record.id, self.node()));
        }
        self.save(Membership { cluster, system_replica: record.system_replica, initial_members: Vec::new() })
    }

    /// Keeps programs that cannot read these formats from starting on the directory. Blocks on disk I/O.
    pub(crate) fn require_formats(&self, formats: u32) -> anyhow::Result<()> {
        // The lock is not held during the write, which may hang. Nothing else changes the identity of a member.
        let identity = self.identity.lock().unpoisoned().clone();
        if identity.format < formats {
            Identity { format: formats, ..identity }.save(&self.disk, &self.dir)?;
            self.identity.lock().unpoisoned().format = formats;
        }
        Ok(())
    }

    fn save(&self, membership: Membership) -> Result<(), String> {
        let mut identity = self.identity.lock().unpoisoned();
        match &identity.membership {
            Some(present) if *present == membership => return Ok(()),
            Some(present) => return Err(format!("this node already belongs to cluster {}", present.cluster)),
            None => {}
        }
        let updated = Identity { membership: Some(membership.clone()), ..identity.clone() };
        updated.save(&self.disk, &self.dir).map_err(|error| format!("{error:#}"))?;
        *identity = updated;
        drop(identity);
        tracing::info!(cluster = %membership.cluster, "this node joined the cluster");
        self.known.send_replace(Some(membership));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::ReplicaId;
    use odgm_shard_server::cluster::program::Program;
    use odgm_storage::disk::RealDisk;

    use super::*;

    #[test]
    fn membership_is_stable_and_persisted() {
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
