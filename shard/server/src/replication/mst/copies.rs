//! Decides when a *refilling* replica has everything: one that was added to its group, or has restarted in memory
//! without a full source. Its node's status lists it until then.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::ReplicaId;

use crate::cluster::ReplicaRecord;

/// The exchanges that a replica has completed.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    sources: BTreeSet<ReplicaId>,
    /// Whether one of the sources was not refilling itself.
    has_full_source: bool,
}

impl Copies {
    pub(crate) fn add(&mut self, source: ReplicaId, is_full: bool) {
        self.sources.insert(source);
        self.has_full_source |= is_full;
    }

    /// Forgets all copies unless one had a full source. Returns whether it did.
    pub(super) fn forget_partial(&mut self) -> bool {
        if !self.has_full_source {
            self.sources.clear();
        }
        !self.has_full_source
    }

    pub(crate) fn has(&self, source: &ReplicaRecord) -> bool {
        self.sources.contains(&source.replica)
    }

    /// If all replicas are refilling, each has everything once it has copied all others.
    pub(crate) fn suffice(&self, others: &[ReplicaRecord]) -> bool {
        self.has_full_source || others.iter().all(|other| self.has(other))
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::NodeId;

    use super::*;

    #[test]
    fn one_full_source_suffices_and_otherwise_only_all_sources() {
        let others = [2, 3].map(|id| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) });
        let suffice = |sources: &[(u64, bool)]| {
            let mut copies = Copies::default();
            sources.iter().for_each(|(id, is_full)| copies.add(ReplicaId(*id), *is_full));
            copies.suffice(&others)
        };
        assert!(!suffice(&[]) && !suffice(&[(2, false), (2, false)]));
        assert!(suffice(&[(2, true)]) && suffice(&[(2, false), (3, false)]));
    }
}
