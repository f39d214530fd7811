//! Tracks which formats of messages, records, log and data the members of a cluster can read. During a
//! rolling upgrade the nodes run two versions of the program, and a format that only the newer version reads
//! may be used only once all members can read it.

use super::error::Refused;
use super::program::Program;
use super::records::Counters;
use crate::cluster::ClusterMap;

/// Returns the newest format version that all members read. An unreachable member counts with the version
/// that it last reported.
pub fn common_formats(map: &ClusterMap) -> u32 {
    formats(map).min().unwrap_or(1)
}

/// Returns the names of the members that read only older formats than the others, and so prevent the use of
/// newer ones.
pub fn held_back_by(map: &ClusterMap) -> Vec<&str> {
    without(map, formats(map).max().unwrap_or(1))
}

/// Checks that a joining node can read the formats that may be in use.
///
/// # Errors
/// [`Refused::NotNow`] if the node's version is too old.
pub fn check_new_member(map: &ClusterMap, name: &str, program: &Program) -> Result<(), Refused> {
    let (read, used) = (program.formats, formats_in_use(map));
    if read >= used {
        return Ok(());
    }
    Err(Refused::NotNow(format!(
        "node {name} reads formats up to {read}, but the cluster uses {used}: upgrade it to the version of the other nodes"
    )))
}

/// Returns the counters updated with the formats in use. They are written by any change that may lower the
/// common formats: a member is downgraded, or a new member has not yet reported its version.
pub(super) fn remember(map: &ClusterMap, counters: &Counters) -> Counters {
    Counters { formats: Some(formats_in_use(map)), ..counters.clone() }
}

/// Returns the newest format version that data may have.
fn formats_in_use(map: &ClusterMap) -> u32 {
    let earlier = map.counters.as_ref().and_then(|counters| counters.record.formats);
    common_formats(map).max(earlier.unwrap_or(1))
}

/// Returns the names of the members that cannot read format version `wanted`.
pub(super) fn without(map: &ClusterMap, wanted: u32) -> Vec<&str> {
    let nodes = map.nodes.values().map(|node| &node.record);
    nodes.filter(|node| node.program.formats < wanted).map(|node| node.name.as_str()).collect()
}

fn formats(map: &ClusterMap) -> impl Iterator<Item = u32> {
    map.nodes.values().map(|node| node.record.program.formats)
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::NodeId;

    use super::*;
    use crate::cluster::NodeRecord;
    use crate::cluster::moves::{add_node, replace_node};
    use crate::cluster::transaction::describe_node;
    use crate::cluster::transaction::tests::{apply, map};
    use crate::cluster::votes::tests::seen;

    #[test]
    fn a_newer_format_waits_for_the_last_member() {
        let mut map = map(3);
        assert_eq!((common_formats(&map), held_back_by(&map)), (1, vec![]));
        let newer = Program { version: "9.0.0".into(), formats: 2 };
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
    fn older_node_is_still_rejected_when_the_common_formats_decrease() {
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
            assert_eq!(common_formats(&map), 1);
            assert!(check_new_member(&map, "older", &Program::default()).is_err());
            assert_eq!(check_new_member(&map, "newer", &Program::this()), Ok(()));
        }
    }

    #[test]
    fn records_of_earlier_versions_are_read_and_left_unchanged() {
        let earlier = r#"{"id":1000,"name":"n1","zone":"","system_replica":1}"#;
        let record: NodeRecord = serde_json::from_str(earlier).unwrap();
        assert_eq!(record.program, Program { version: String::new(), formats: 1 });
        assert_eq!(serde_json::to_string(&record).unwrap(), earlier);
    }
}
