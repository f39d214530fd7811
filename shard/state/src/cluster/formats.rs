//! Tracks which formats of messages, records, log and data the members of a cluster can read. During a
//! rolling upgrade the nodes run two versions of the program, and a format that only the newer version reads
//! may be used only once all members can read it.
//!
//! The formats in use never decrease. A member with [`Program::manual`] keeps them from increasing until
//! [`finalize`], by reporting no more than the formats in use.

use std::collections::BTreeMap;

use odgm_shard_protocol::object::NodeId;

use super::error::Refused;
use super::program::{Program, RETAINED_SERIES};
use super::records::{self, Counters, Revised};
use crate::cluster::{ClusterMap, CollectionRecord, NodeRecord};
use crate::state::{Check, Operation, Step};

/// Returns the format version in use: the newest that all members allow, or have ever allowed. An unreachable
/// member counts with the version that it last reported.
pub fn common_formats(map: &ClusterMap) -> u32 {
    let allowed = members(map).map(|node| node.program.formats).min();
    allowed.max(map.counters.as_ref().and_then(|counters| counters.record.formats)).unwrap_or(1)
}

/// Returns the newer format version that all members read, if it only waits for [`finalize`].
pub fn pending(map: &ClusterMap) -> Option<u32> {
    members(map).map(|node| node.program.reads()).min().filter(|read| *read > common_formats(map))
}

/// Returns the names of the members that read only older formats than the others, and so prevent the use of
/// newer ones.
pub fn held_back_by(map: &ClusterMap) -> Vec<&str> {
    let newest = members(map).map(|node| node.program.reads()).max();
    let unused = newest.filter(|newest| *newest > common_formats(map));
    names(map, |node| Some(node.program.reads()) < unused)
}

/// Returns the names of the members that have returned with a version that cannot read the formats in use.
pub fn outdated(map: &ClusterMap) -> Vec<&str> {
    let used = common_formats(map);
    names(map, |node| !node.program.is_unknown() && node.program.reads() < used)
}

/// Limits a program that is finalized manually to the formats in use, if the records are known.
pub fn hold(map: &ClusterMap, program: Program) -> Program {
    match program.manual.filter(|_| map.counters.is_some()) {
        Some(read) => Program { formats: read.min(common_formats(map)), ..program },
        None => program,
    }
}

/// Switches to the newest formats, and returns them. There is no transaction if they are already in use. `running`
/// has the programs of the nodes that have just replied: a record may predate a rollback.
///
/// # Errors
/// [`Refused::Invalid`] if a member runs an older version than the others, or has not replied.
pub fn finalize(
    map: &ClusterMap,
    running: &BTreeMap<NodeId, Program>,
) -> Result<(Option<Operation>, u32), Refused> {
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let reads = |node: &NodeRecord| running.get(&node.id).unwrap_or(&node.program).reads();
    let (used, newest) = (common_formats(map), members(map).map(reads).max().unwrap_or(1));
    if newest <= used {
        return Ok((None, used));
    }
    for (nodes, problem) in [
        (names(map, |node| reads(node) < newest), "upgrade or remove the nodes that run an older version"),
        (names(map, |node| !running.contains_key(&node.id)), "start or remove the nodes that do not reply"),
    ] {
        if !nodes.is_empty() {
            return Err(Refused::Invalid(format!(
                "cannot finalize the upgrade; {problem}: {}",
                nodes.join(", ")
            )));
        }
    }
    // Each new member changes the counters too.
    let checks = vec![records::unchanged(records::counters_key(), Some(counters.revision))];
    let next = Counters { formats: Some(newest), ..counters.record.clone() };
    Ok((Some(keeping_samples(map, checks, vec![records::put(records::counters_key(), &next)])), newest))
}

/// Completes a transaction that may raise the formats, so that the samples without a time to live stay permanent.
pub(super) fn keeping_samples(map: &ClusterMap, mut checks: Vec<Check>, mut then: Vec<Step>) -> Operation {
    for (name, Revised { revision, record }) in &map.collections {
        if record.is_series() && !record.has_permanent_samples && common_formats(map) < RETAINED_SERIES {
            let key = records::collection_key(name);
            checks.push(records::unchanged(key.clone(), Some(*revision)));
            then.push(records::put(key, &CollectionRecord { has_permanent_samples: true, ..record.clone() }));
        }
    }
    records::txn(checks, then)
}

/// Checks that a joining node can read the formats that may be in use.
///
/// # Errors
/// [`Refused::NotNow`] if the node's version is too old.
pub fn check_new_member(map: &ClusterMap, name: &str, program: &Program) -> Result<(), Refused> {
    let (read, used) = (program.reads(), common_formats(map));
    if read >= used {
        return Ok(());
    }
    Err(Refused::NotNow(format!(
        "node {name} reads formats up to {read}, but the cluster uses {used}: upgrade it to the version of the other nodes"
    )))
}

/// Returns the counters updated with the formats in use. They are written by any change that may lower what the
/// members allow: a member is downgraded, or a new member has not yet reported its version.
pub(super) fn remember(map: &ClusterMap, counters: &Counters) -> Counters {
    Counters { formats: Some(common_formats(map)), ..counters.clone() }
}

/// Checks that format version `wanted`, which `feature` needs, is in use.
pub(super) fn require(map: &ClusterMap, wanted: u32, feature: &str) -> Result<(), Refused> {
    if without(map, wanted).is_empty() {
        return Ok(());
    }
    Err(match names(map, |node| node.program.reads() < wanted).as_slice() {
        // Only an operator can end this wait, so the client must not retry.
        [] => Refused::Invalid(format!(
            "{feature} requires a finalized upgrade; run `odgm cluster finalize` first"
        )),
        older => Refused::NotNow(format!(
            "{feature} requires a newer version on {}; upgrade first",
            older.join(", ")
        )),
    })
}

/// Returns the names of the members that prevent the use of format version `wanted`.
pub(super) fn without(map: &ClusterMap, wanted: u32) -> Vec<&str> {
    let used = common_formats(map);
    names(map, |node| node.program.formats.max(used) < wanted)
}

fn names(map: &ClusterMap, is_selected: impl Fn(&NodeRecord) -> bool) -> Vec<&str> {
    members(map).filter(|node| is_selected(node)).map(|node| node.name.as_str()).collect()
}

fn members(map: &ClusterMap) -> impl Iterator<Item = &NodeRecord> {
    map.nodes.values().map(|node| &node.record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::moves::{add_node, replace_node};
    use crate::cluster::transaction::describe_node;
    use crate::cluster::transaction::tests::{apply, map};
    use crate::cluster::votes::tests::seen;

    fn automatic(formats: u32) -> Program {
        Program { version: "9.0.0".into(), formats, manual: None }
    }

    fn manual(formats: u32) -> Program {
        Program { manual: Some(formats), ..automatic(formats) }
    }

    /// Returns the records of three nodes of format 5, after they have reported these programs in turn.
    fn after(reports: &[Program]) -> ClusterMap {
        let mut map = map(3);
        for (node, program) in (1..=3).cycle().zip([5; 3].map(automatic).iter().chain(reports)) {
            let described = describe_node(&map, NodeId(node * 1000), &format!("n{node}"), "", program);
            apply(&mut map, described.unwrap());
        }
        map
    }

    #[test]
    fn one_manual_member_holds_back_an_upgrade_but_undoes_none() {
        let (a, m) = (automatic, manual);
        for (reports, expected) in [
            (vec![m(6), m(6)], (5, None, vec!["n3"], vec![])),
            (vec![m(6), m(6), m(6)], (5, Some(6), vec![], vec![])),
            (vec![a(6), m(6), a(6)], (5, Some(6), vec![], vec![])),
            (vec![m(6), m(6), m(6), a(5)], (5, None, vec!["n1"], vec![])),
            (vec![m(6), a(6), a(6), a(6)], (6, None, vec![], vec![])),
            (vec![a(6), a(6), a(6), m(6)], (6, None, vec![], vec![])),
            (vec![a(6), a(6), a(6), a(5)], (6, None, vec![], vec!["n1"])),
        ] {
            let map = after(&reports);
            let found = (common_formats(&map), pending(&map), held_back_by(&map), outdated(&map));
            assert_eq!(found, expected, "{reports:?}");
            assert_eq!(check_new_member(&map, "older", &a(5)).is_ok(), found.0 == 5);
        }
    }

    #[test]
    fn finalizing_needs_a_reply_of_the_newest_version_from_every_member() {
        let mut map = after(&[6; 3].map(manual));
        let running = |formats: &[u32]| -> BTreeMap<_, _> {
            (1..).zip(formats).map(|(node, formats)| (NodeId(node * 1000), manual(*formats))).collect()
        };
        for (formats, reason) in [(&[6, 5, 6][..], "older version: n2"), (&[6, 6], "do not reply: n3")] {
            let refused = finalize(&map, &running(formats)).unwrap_err().to_string();
            assert!(refused.ends_with(reason), "{refused}");
        }
        assert!(require(&map, 6, "it").unwrap_err().to_string().contains("odgm cluster finalize"));
        let (switch, formats) = finalize(&map, &running(&[6, 6, 6, 1])).unwrap();
        apply(&mut map, switch.unwrap());
        assert_eq!((formats, common_formats(&map), require(&map, 6, "it")), (6, 6, Ok(())));
        assert_eq!(finalize(&map, &running(&[6])), Ok((None, 6)));
    }

    #[test]
    fn a_newer_format_waits_for_the_last_member() {
        let mut map = map(3);
        assert_eq!((common_formats(&map), held_back_by(&map)), (1, vec![]));
        let newer = automatic(2);
        for (node, common, waits_for) in [(1, 1, vec!["n2", "n3"]), (2, 1, vec!["n3"]), (3, 2, vec![])] {
            let said = describe_node(&map, NodeId(node * 1000), &format!("n{node}"), "", &newer).unwrap();
            apply(&mut map, said);
            assert_eq!((common_formats(&map), held_back_by(&map)), (common, waits_for));
            assert_eq!(check_new_member(&map, "older", &Program::default()).is_ok(), common == 1);
            assert_eq!(check_new_member(&map, "newer", &newer), Ok(()));
        }
        assert_eq!(
            (common_formats(&ClusterMap::default()), held_back_by(&ClusterMap::default())),
            (1, vec![])
        );
    }

    #[test]
    fn no_change_of_the_members_lowers_the_formats() {
        let mut upgraded = map(3);
        for node in upgraded.nodes.values_mut() {
            node.record.program = Program::this();
        }
        let all = [1000, 2000, 3000, 4000].map(NodeId).into();
        for change in [
            add_node(&upgraded, NodeId(4000), "n4", "", &seen(&upgraded, &all).limits()).unwrap(),
            replace_node(&upgraded, "n2", NodeId(4000), "n4", "").unwrap().0,
            describe_node(&upgraded, NodeId(1000), "n1", "", &Program::default()).unwrap(),
        ] {
            let mut map = upgraded.clone();
            apply(&mut map, change);
            assert_eq!(common_formats(&map), Program::this().formats);
            assert_eq!(require(&map, Program::this().formats, "it"), Ok(()));
            assert!(check_new_member(&map, "older", &Program::default()).is_err());
            assert_eq!(check_new_member(&map, "newer", &Program::this()), Ok(()));
        }
    }

    #[test]
    fn records_of_earlier_versions_are_read_and_left_unchanged() {
        let earlier = r#"{"id":1000,"name":"n1","zone":"","system_replica":1}"#;
        let record: NodeRecord = serde_json::from_str(earlier).unwrap();
        assert_eq!(record.program, Program { version: String::new(), formats: 1, manual: None });
        assert_eq!(serde_json::to_string(&record).unwrap(), earlier);
    }
}
