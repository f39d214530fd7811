use odgm_shard_protocol::object::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::fields::{Fields, split};
use super::{Plan, Source, create};
use crate::cluster::ClusterMap;
use crate::cluster::capture::CaptureSpec;
use crate::cluster::collection::{EventsSpec, IndexRecord, RetainSpec};
use crate::cluster::description::CollectionDefinition;
use crate::cluster::limits::LimitsSpec;
use crate::cluster::program::Program;
use crate::cluster::records::CollectionRecord;
use crate::cluster::tombstones::TombstonesSpec;
use crate::cluster::transaction::tests::{apply, map};
use crate::cluster::votes::tests::seen;

fn described(mut file: Value) -> CollectionDefinition {
    file["name"] = "a".into();
    serde_json::from_value(file).unwrap()
}

/// Four nodes, of which the first has created the collection.
struct Cluster(ClusterMap);

impl Cluster {
    fn new(file: Value) -> Self {
        let mut map = map(4);
        map.nodes.values_mut().for_each(|node| node.record.program = Program::this());
        let creation = create(&map, &described(file), Source::Node(NodeId(1000)), [7; 16], 256).unwrap();
        apply(&mut map, creation);
        Cluster(map)
    }

    fn record(&mut self) -> &mut CollectionRecord {
        &mut self.0.collections.values_mut().next().unwrap().record
    }

    fn read(&mut self, node: u64, file: Value) -> Plan {
        let (description, source) = (described(file), Source::Node(NodeId(node * 1000)));
        let plan = Plan::new(self.record(), &description, source);
        let operation = plan
            .operation(
                &self.0,
                &description.spec.validate().unwrap(),
                &seen(&self.0, &self.0.nodes.keys().copied().collect()).limits(),
            )
            .unwrap();
        operation.into_iter().for_each(|operation| apply(&mut self.0, operation));
        let again = Plan::new(self.record(), &description, source);
        assert!(again.is_stored(self.record()) && again.unapplied == plan.unapplied, "{plan:?} {again:?}");
        plan
    }

    /// Returns the quota after a node has read a file with this one, and whether that is a problem.
    fn quota(&mut self, node: u64, objects: u64) -> (u64, bool) {
        let plan = self.read(node, json!({"limits": {"objects": objects}}));
        (self.record().spec.limits.objects.unwrap(), !plan.unapplied.is_empty())
    }
}

/// Returns the fields of a type, as its refusal of an unknown one lists them.
fn fields_of<T: serde::de::DeserializeOwned>(prefix: &str) -> Vec<String> {
    let refusal = serde_json::from_value::<T>(json!({"?": 0})).err().unwrap().to_string();
    refusal.split('`').skip(3).step_by(2).map(|name| format!("{prefix}{name}")).collect()
}

#[test]
fn every_field_takes_effect_or_names_its_command() {
    let series =
        |kept: &str, drops: bool| json!({"capture": [{"keys": "a/*", "series": kept, "drop_oldest": drops}]});
    let retain = json!({"events": {"retain": {"count": 1, "bytes": 1, "age": "1s"}}});
    let ros_type = json!({"name": "a/msg/A", "definition": "int32 a"});
    let ros = json!({"capture": [{"keys": "0/a/*/*", "ros_type": ros_type}]});
    let capture =
        json!({"keys": "a/**", "object_chunks": 1, "strip_prefix": false, "ttl": "1h", "every": "1s"});
    let mut limited = series("1d", true);
    limited["limits"] = json!({"bytes": 9});
    // Two files, and whether the change to the second, and the change to the first, are applied.
    let table = [
        (
            json!({}),
            json!({"partitions": 2, "replication": "mst", "storage": "memory", "partition_by": ":"}),
            [false; 2],
        ),
        (json!({"replicas": 1}), json!({"replicas": 3, "limits": {}}), [true, false]),
        (json!({}), json!({"events": {"enabled": false}}), [false, true]),
        (json!({}), retain, [false, true]),
        (
            json!({"replication": "eventual"}),
            json!({"replication": "eventual", "tombstones": {"retain": "1h"}}),
            [false, true],
        ),
        (
            json!({}),
            json!({"limits": {"value_bytes": 1, "objects": 1, "bytes": 1, "writes_per_second": 1}}),
            [true; 2],
        ),
        (
            json!({}),
            json!({"indexes": [{"name": "a", "path": "/a"}, {"name": "b", "entry": "b"}]}),
            [true; 2],
        ),
        (json!({}), json!({"capture": [capture]}), [true; 2]),
        (json!({}), ros, [true; 2]),
        (series("1d", false), series("1h", true), [false, true]),
        (series("1d", true), limited, [false, true]),
    ];
    // The name identifies the collection, and the node derives the earlier types.
    let mut changed = vec!["name".to_owned(), "capture.earlier_ros_types".to_owned()];
    for (first, second, expected) in table {
        for (from, to, is_applied) in [(&first, &second, expected[0]), (&second, &first, expected[1])] {
            let mut cluster = Cluster::new(from.clone());
            let plan = cluster.read(1, to.clone());
            assert_eq!(
                (plan.unapplied.is_empty(), plan.changes.is_empty()),
                (is_applied, !is_applied),
                "{plan:?}"
            );
            let stored = Fields::of(&cluster.record().definition());
            let expected = Fields::of(&described(if is_applied { to } else { from }.clone()));
            for it in plan.changes.iter().chain(&plan.unapplied) {
                assert_eq!(stored.get(&it.field), expected.get(&it.field), "{it:?}");
                assert!(
                    is_applied || it.remedy.contains("odgm ") && !it.reason.contains("cannot change"),
                    "{it:?}"
                );
                changed.push(
                    split(&it.field)
                        .map_or_else(|| it.field.clone(), |(list, _, name)| format!("{list}.{name}")),
                );
            }
        }
    }
    let all = [
        fields_of::<CollectionDefinition>(""),
        fields_of::<EventsSpec>("events."),
        fields_of::<RetainSpec>("events.retain."),
        fields_of::<TombstonesSpec>("tombstones."),
        fields_of::<LimitsSpec>("limits."),
        fields_of::<IndexRecord>("indexes."),
        fields_of::<CaptureSpec>("capture."),
    ];
    for field in all.iter().inspect(|fields| assert!(!fields.is_empty())).flatten() {
        assert!(
            changed.iter().any(|it| it == field || it.starts_with(&format!("{field}."))),
            "{field} has no rule"
        );
    }
}

#[test]
fn only_an_edit_overrides_a_later_change() {
    let mut cluster = Cluster::new(json!({"limits": {"objects": 1}}));
    assert_eq!(
        [cluster.quota(2, 1), cluster.quota(3, 1), cluster.quota(1, 2)],
        [(1, false), (1, false), (2, false)]
    );
    cluster.record().spec.limits.objects = Some(9);
    // A restart, the same edit on another node, a node with the old file, and a new node.
    let read = [(1, 2), (2, 2), (3, 1), (4, 5)].map(|(node, objects)| cluster.quota(node, objects));
    assert_eq!(read, [(9, false), (9, false), (9, false), (9, true)]);
    // An edit, a node that is one edit behind, and a rollback.
    assert_eq!(
        [cluster.quota(1, 3), cluster.quota(3, 2), cluster.quota(1, 2)],
        [(3, false), (3, true), (2, false)]
    );
}

#[test]
fn the_first_start_after_an_upgrade_only_reports() {
    let mut cluster =
        Cluster::new(json!({"limits": {"objects": 1}, "indexes": [{"name": "a", "path": "/a"}]}));
    cluster.record().applied = Default::default();
    assert_eq!(
        [cluster.quota(1, 2), cluster.quota(1, 2), cluster.quota(1, 3)],
        [(1, true), (1, true), (3, false)]
    );
    assert_eq!(cluster.record().spec.indexes.len(), 1);
}

#[test]
fn other_changes_are_stored_together_with_a_new_replica_count() {
    let mut cluster = Cluster::new(json!({"replicas": 1}));
    cluster.read(1, json!({"replicas": 2, "partitions": 8, "capture": [{"keys": "a/*"}]}));
    let record = cluster.record();
    assert_eq!((record.replicas(), record.spec.partitions, record.capture.len()), (2, 4, 1));
}

#[test]
fn a_new_series_needs_a_command_and_a_blocked_edit_never_overrides_one() {
    let mut cluster = Cluster::new(json!({}));
    let file = json!({"events": {"retain": {"count": 500}}, "capture": [{"keys": "a/*", "series": "1d"}]});
    assert!(cluster.read(1, file.clone()).changes.is_empty());
    cluster.record().spec.events.retain.count = 100;
    assert!(cluster.read(1, file).changes.is_empty());
}

#[test]
fn nodes_that_lag_behind_edits_and_rollbacks_never_revert_a_command() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(json!({"limits": {"objects": 1}}));
        assert_eq!([2, 3].map(|node| cluster.quota(node, 1)), [(1, false); 2]);
        // The first node reads each version of the file at once. The others read them later, and skip some.
        let (mut versions, mut read, mut expected) = (vec![1], [0; 2], 1);
        for step in 0..30 {
            let quota = random.random_range(1..5);
            match random.random_range(0..4) {
                node @ (0 | 1) => {
                    read[node] = random.random_range(read[node]..versions.len());
                    cluster.quota(node as u64 + 2, versions[read[node]]);
                }
                2 if versions.last() != Some(&quota) => {
                    versions.push(quota);
                    cluster.quota(1, quota);
                    expected = quota;
                }
                _ => (expected, cluster.record().spec.limits.objects) = (100 + step, Some(100 + step)),
            }
            assert_eq!(cluster.record().spec.limits.objects, Some(expected), "seed {seed}, step {step}");
        }
    }
}

#[test]
fn an_edit_that_a_command_has_applied_can_be_taken_back() {
    let file = |count: u64| json!({"events": {"retain": {"count": count}}});
    let mut cluster = Cluster::new(file(900));
    assert_eq!(cluster.read(1, file(500)).unapplied.len(), 1);
    cluster.record().spec.events.retain.count = 500;
    assert!(cluster.read(1, file(500)).unapplied.is_empty());
    assert_eq!(cluster.read(1, file(900)).changes.len(), 1);
}

#[test]
fn an_edit_of_an_index_that_a_command_has_removed_is_reported() {
    let file = |path: &str| json!({"indexes": [{"name": "a", "path": path}]});
    let mut cluster = Cluster::new(file("/a"));
    cluster.record().spec.indexes.clear();
    assert!(cluster.read(1, file("/b")).unapplied[0].remedy.contains(&file("/b").to_string()));
}
