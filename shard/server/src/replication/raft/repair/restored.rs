//! The groups whose local replicas were restored from an earlier copy and have not yet rejoined.

use std::collections::BTreeSet;
use std::sync::Mutex;

use odgm_shard_protocol::object::GroupId;
use odgm_storage::unpoisoned::Unpoisoned;

/// A set of groups. After a restore it also contains the groups that the node does not know yet, because the
/// node may have had replicas that are missing from the copy.
#[derive(Debug, Default)]
pub(crate) struct RestoredGroups(Mutex<Groups>);

#[derive(Debug, Default)]
struct Groups {
    /// Whether the set contains all groups except the listed ones, rather than only the listed ones.
    all_except: bool,
    listed: BTreeSet<GroupId>,
}

impl RestoredGroups {
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        let groups = self.0.lock().unpoisoned();
        groups.all_except != groups.listed.contains(&group)
    }

    pub(crate) fn insert(&self, group: GroupId) {
        self.set(group, true);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        self.set(group, false);
    }

    pub(crate) fn insert_all(&self) {
        *self.0.lock().unpoisoned() = Groups { all_except: true, listed: BTreeSet::new() };
    }

    /// Removes all groups except `kept`.
    pub(crate) fn retain_only(&self, mut kept: BTreeSet<GroupId>) {
        kept.retain(|group| self.contains(*group));
        *self.0.lock().unpoisoned() = Groups { all_except: false, listed: kept };
    }

    fn set(&self, group: GroupId, is_member: bool) {
        let mut groups = self.0.lock().unpoisoned();
        if groups.all_except == is_member {
            groups.listed.remove(&group);
        } else {
            groups.listed.insert(group);
        }
    }
}
