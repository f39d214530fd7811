//! Transactions that change the cluster's records, each computed from one read of the records.
//!
//! Each transaction checks the revision of every record that it was computed from. If another change
//! committed first, its `then` does not run, and the caller reads the records again and recomputes it.

use crate::cluster::capture::{self, CaptureSpec};
use crate::cluster::collection::CollectionUpdate;
use crate::cluster::description::{CollectionDefinition, CollectionDescription};
pub use crate::cluster::error::Refused;
use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, ReplicaId};

use crate::cluster::map::{ClusterMap, Revised};
use crate::cluster::moves::{self, PlacementLimits};
use crate::cluster::program::{APPLICATION_COMMANDS, MARKED_LOCKS, Program, RETAINED_SERIES, ROS_TYPES};
use crate::cluster::records::{self, Counters, hexadecimal, txn};
use crate::cluster::{CollectionRecord, CollectionSpec, NodeRecord, formats, layout};
use crate::state::{Operation, Step};

/// Creates the initial records of a cluster; takes effect only once.
pub fn bootstrap(nodes: &[NodeRecord]) -> Operation {
    let checks = vec![records::unchanged(records::counters_key(), None)];
    let mut then = vec![records::put(records::counters_key(), &Counters::after_bootstrap(nodes.len()))];
    then.extend(nodes.iter().map(|node| records::put(records::node_key(node.id), node)));
    txn(checks, then)
}

/// Updates a node's record with its currently configured name and zone and the program that it runs. Its
/// replicas do not move.
///
/// # Errors
/// Fails if the node is not a member or another node has the name.
pub fn describe_node(
    map: &ClusterMap,
    node: NodeId,
    name: &str,
    zone: &str,
    program: &Program,
) -> Result<Operation, Refused> {
    let known = map.nodes.get(&node).ok_or_else(|| Refused::NotFound(format!("node {node}")))?;
    if map.node_named(name).is_some_and(|named| named.id != node) {
        return Err(Refused::Exists(format!("node {name}")));
    }
    let (name, zone, program) = (name.to_owned(), zone.to_owned(), formats::hold(map, program.clone()));
    let record = NodeRecord { name, zone, program, ..known.record.clone() };
    let key = records::node_key(node);
    let mut checks = vec![records::unchanged(key.clone(), Some(known.revision))];
    let mut then = vec![records::put(key, &record)];
    if record.program.formats != known.record.program.formats {
        let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
        checks.push(records::unchanged(records::counters_key(), Some(counters.revision)));
        then.push(records::put(records::counters_key(), &formats::remember(map, &counters.record)));
    }
    Ok(formats::keeping_samples(map, checks, then))
}

/// Like [`create_described`], for a collection without captures.
///
/// # Errors
/// See [`create_described`].
pub fn create_collection(
    map: &ClusterMap,
    spec: &CollectionSpec,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    create_described(map, &spec.clone().into(), incarnation, replicas_per_node)
}

/// Creates a collection with its placement.
///
/// # Errors
/// Fails if the description is invalid, the name or a captured key is taken, or a node would hold too many
/// replicas.
pub fn create_described(
    map: &ClusterMap,
    description: &CollectionDescription,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    create_defined(map, &description.clone().into(), incarnation, replicas_per_node)
}

/// Like [`create_described`], with all settings.
///
/// # Errors
/// See [`create_described`].
pub fn create_defined(
    map: &ClusterMap,
    definition: &CollectionDefinition,
    incarnation: [u8; 16],
    replicas_per_node: usize,
) -> Result<Operation, Refused> {
    create(map, definition, incarnation, replicas_per_node, |_| {})
}

pub(super) fn create(
    map: &ClusterMap,
    CollectionDefinition { spec, capture, storage, partition_by }: &CollectionDefinition,
    incarnation: [u8; 16],
    replicas_per_node: usize,
    finish: impl FnOnce(&mut CollectionRecord),
) -> Result<Operation, Refused> {
    let name = spec.validate()?;
    if map.collections.contains_key(&name) {
        return Err(Refused::Exists(format!("collection {name}")));
    }
    all_read(map, spec)?;
    if !storage.is_default() {
        formats::require(map, MARKED_LOCKS, "storage: memory")?;
    }
    if !partition_by.is_default() {
        formats::require(map, MARKED_LOCKS, "partition_by")?;
    }
    let capture = claim_keys(map, &name, capture)?;
    capture::check_indexes(&capture, spec.indexes.len())?;
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let replicas = spec.replicas_on(map.nodes.len())?;
    let mut next = counters.record.clone();
    // With an origin of its own, the collection does not pass for empty while its predecessor existed.
    let is_successor =
        next.deleted.contains(&name) && formats::common_formats(map) >= super::program::REPLACED_VALUES;
    let origin = is_successor.then(|| hexadecimal(incarnation.map(|byte| !byte)));
    next.create(&name);
    let shards = layout::place(map, &name, (spec.partitions, replicas), &mut next, replicas_per_node)?;
    let incarnation = hexadecimal(incarnation);
    // An omitted count stays open until the cluster is large enough.
    let is_final = spec.replicas_on(usize::MAX) == Ok(replicas);
    let spec = CollectionSpec { replicas: u32::try_from(replicas).ok().filter(|_| is_final), ..spec.clone() };
    let mut record = CollectionRecord {
        spec,
        incarnation,
        shards,
        capture,
        restore: None,
        applied: Default::default(),
        repartition: None,
        rewound: false,
        origin,
        standby: None,
        backup: None,
        ancestors: Vec::new(),
        changed_retentions: Default::default(),
        has_permanent_samples: false,
        former_nodes: Default::default(),
        storage: *storage,
        partition_by: *partition_by,
    };
    finish(&mut record);
    Ok(txn(
        vec![
            records::unchanged(records::counters_key(), Some(counters.revision)),
            records::unchanged(records::collection_key(&name), None),
        ],
        vec![
            records::put(records::counters_key(), &next),
            records::put(records::collection_key(&name), &record),
        ],
    ))
}

/// Checks that all nodes can read the spec: an older version cannot read a record with newer fields.
fn all_read(map: &ClusterMap, spec: &CollectionSpec) -> Result<(), Refused> {
    formats::require(map, spec.limits.formats(), "limits: a quota")
}

/// Returns the captures to record for a collection. The transaction must check and write the counters, so that
/// two collections cannot claim the same keys concurrently.
pub(super) fn claim_keys(
    map: &ClusterMap,
    name: &CollectionName,
    wanted: &[CaptureSpec],
) -> Result<Vec<CaptureSpec>, Refused> {
    let before = map.collections.get(name).map_or(&[][..], |collection| &collection.record.capture);
    let mut resolved = capture::resolve(wanted, before)?;
    if formats::common_formats(map) < super::program::EARLIER_ROS_TYPES {
        resolved.iter_mut().for_each(|spec| spec.earlier_ros_types.clear());
    }
    for (other, collection) in map.collections.iter().filter(|(other, _)| *other != name) {
        let (taken, owner) = (&collection.record.capture, format!("collection {other}"));
        resolved.iter().try_for_each(|spec| capture::check_disjoint(spec, taken, &owner))?;
    }
    if resolved.iter().any(|spec| spec.ros_type.is_some()) {
        formats::require(map, ROS_TYPES, "ros_type")?;
    }
    if resolved.iter().any(|spec| spec.drop_oldest) {
        formats::require(map, RETAINED_SERIES, "drop_oldest")?;
    }
    if resolved.iter().any(|spec| spec.series.is_some()) {
        formats::require(map, MARKED_LOCKS, "a series")?;
    }
    if !resolved.is_empty() {
        formats::require(map, APPLICATION_COMMANDS, "capture")?;
    }
    Ok(resolved)
}

/// Replaces the incarnation `known` of a group's collection. Used when the group continued without changes
/// that it had acknowledged, so that their revisions are reused. Returns `None` if the incarnation was
/// already replaced or the group no longer exists.
pub fn renew_incarnation(
    map: &ClusterMap,
    group: GroupId,
    known: &str,
    incarnation: [u8; 16],
) -> Option<Operation> {
    let (name, ..) = map.shards().find(|(.., shard)| shard.group == group)?;
    let collection = map.collections.get(name).filter(|collection| collection.record.incarnation == known)?;
    let mut record = collection.record.clone();
    record.renew(incarnation);
    Some(records::replace(name, collection.revision, &record))
}

/// Moves a replica to the first position, so that it is preferred for serving. Returns `None` if it is
/// already first or does not belong to the group.
pub fn prefer_replica(map: &ClusterMap, group: GroupId, replica: ReplicaId) -> Option<Operation> {
    let (name, _, partition, shard) = map.shards().find(|(.., shard)| shard.group == group)?;
    let at = shard.replicas.iter().position(|known| known.replica == replica).filter(|at| *at > 0)?;
    let collection = map.collections.get(name)?;
    let mut record = collection.record.clone();
    record.shards.get_mut(partition.0 as usize)?.replicas.swap(0, at);
    Some(records::replace(name, collection.revision, &record))
}

/// Updates the mutable settings of a collection. A change of the replica count moves as few replicas as
/// possible.
///
/// # Errors
/// Fails if no collection has this name or the change is rejected.
pub fn update_collection(
    map: &ClusterMap,
    name: &CollectionName,
    update: CollectionUpdate,
    limits: &PlacementLimits<'_>,
) -> Result<Operation, Refused> {
    update_record(map, name, update, limits, |_| {})
}

/// Like [`update_collection`]. `finish` changes fields of the record that are not settings.
pub(super) fn update_record(
    map: &ClusterMap,
    name: &CollectionName,
    update: CollectionUpdate,
    limits: &PlacementLimits<'_>,
    finish: impl FnOnce(&mut CollectionRecord),
) -> Result<Operation, Refused> {
    let collection =
        map.collections.get(name).ok_or_else(|| Refused::NoCollection(name.as_str().to_owned()))?;
    let mut record = collection.record.clone();
    if let Some(wanted) = &update.capture {
        let before = std::mem::replace(&mut record.capture, claim_keys(map, name, wanted)?);
        let changed = record.capture.iter().filter(|new| {
            record.changed_retentions.contains(&new.keys)
                || before.iter().any(|old| old.keys == new.keys && old.series != new.series)
        });
        record.changed_retentions = changed.map(|capture| capture.keys.clone()).collect();
    }
    finish(&mut record);
    let spec = update.apply(&record.spec)?;
    all_read(map, &spec)?;
    capture::check_indexes(&record.capture, spec.indexes.len())?;
    if spec.replicas != record.spec.replicas {
        let mut map = map.clone();
        map.collections.insert(name.clone(), Revised { revision: collection.revision, record });
        return moves::resize_collection(&map, name, spec, limits);
    }
    record.spec = spec;
    let key = records::collection_key(name);
    let mut checks = vec![records::unchanged(key.clone(), Some(collection.revision))];
    let mut then = vec![records::put(key, &record)];
    if record.capture != collection.record.capture {
        let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
        checks.push(records::unchanged(records::counters_key(), Some(counters.revision)));
        then.push(records::put(records::counters_key(), &counters.record));
    }
    Ok(txn(checks, then))
}

/// Deletes a collection and everything in it.
///
/// # Errors
/// Fails if no collection has this name.
pub fn delete_collection(map: &ClusterMap, name: &CollectionName) -> Result<Operation, Refused> {
    let collection =
        map.collections.get(name).ok_or_else(|| Refused::NoCollection(name.as_str().to_owned()))?;
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let mut next = counters.record.clone();
    next.delete(name);
    let key = records::collection_key(name);
    Ok(txn(
        vec![
            records::unchanged(records::counters_key(), Some(counters.revision)),
            records::unchanged(key.clone(), Some(collection.revision)),
        ],
        vec![records::put(records::counters_key(), &next), Step::Delete { key }],
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::cluster::limits::LimitsSpec;
    use std::collections::BTreeSet;

    #[test]
    fn quotas_wait_for_nodes_without_quota_support() {
        let mut map = map(2);
        let limits = LimitsSpec { objects: Some(9), ..LimitsSpec::default() };
        let limited = CollectionSpec { limits: limits.clone(), ..spec("a", 1, 1) };
        let update = || CollectionUpdate { limits: Some(limits.clone()), ..CollectionUpdate::default() };
        let unlimited = create_collection(&map, &spec("b", 1, 1), [7; 16], 9).unwrap();
        apply(&mut map, unlimited);
        let (present, groups) = Default::default();
        let placement = PlacementLimits { present: &present, groups: &groups, replicas_per_node: 9 };
        for node in ["n1", "n2"] {
            let created = create_collection(&map, &limited, [7; 16], 9).map(drop);
            let updated = update_collection(&map, &CollectionName::parse("b").unwrap(), update(), &placement);
            for refused in [created, updated.map(drop)] {
                assert!(matches!(refused, Err(Refused::NotNow(why)) if why.contains(node)));
            }
            let id = map.node_named(node).unwrap().id;
            let replaced = describe_node(&map, id, node, "", &Program::this()).unwrap();
            apply(&mut map, replaced);
        }
        create_collection(&map, &limited, [7; 16], 9).unwrap();
    }

    pub(in crate::cluster) fn map(nodes: u64) -> ClusterMap {
        let counters = Revised { revision: 1, record: Counters::after_bootstrap(nodes as usize) };
        let mut map = ClusterMap { counters: Some(counters), ..ClusterMap::default() };
        for n in 1..=nodes {
            let record = NodeRecord {
                id: NodeId(n * 1000),
                name: format!("n{n}"),
                zone: String::new(),
                system_replica: ReplicaId(n),
                drained: false,
                program: Program::default(),
            };
            map.nodes.insert(record.id, Revised { revision: 1, record });
        }
        map
    }

    pub(in crate::cluster) fn spec(name: &str, partitions: u32, replicas: u32) -> CollectionSpec {
        serde_json::from_value(
            serde_json::json!({"name": name, "partitions": partitions, "replicas": replicas}),
        )
        .unwrap()
    }

    pub(in crate::cluster) fn apply(map: &mut ClusterMap, operation: Operation) {
        let Operation::Txn { then, .. } = operation else { panic!("expected a transaction") };
        map.revision += 1;
        for step in then {
            match step {
                Step::Put { key, value, .. } => {
                    let name = key.object.as_str().to_owned();
                    let revision = map.revision;
                    if name == "counters" {
                        let record = records::parse(&value.payload).unwrap();
                        map.counters = Some(Revised { revision, record });
                    } else if name.starts_with("node.") {
                        let record: NodeRecord = records::parse(&value.payload).unwrap();
                        map.nodes.insert(record.id, Revised { revision, record });
                    } else {
                        let record: CollectionRecord = records::parse(&value.payload).unwrap();
                        let name = CollectionName::parse(&record.spec.name).unwrap();
                        map.collections.insert(name, Revised { revision, record });
                    }
                }
                Step::Delete { key } => {
                    let name = key.object.as_str();
                    if let Some(collection) = name.strip_prefix("collection.") {
                        map.collections.remove(&CollectionName::parse(collection).unwrap());
                    } else {
                        let id: u64 = name.trim_start_matches("node.").parse().unwrap();
                        map.nodes.remove(&NodeId(id));
                    }
                }
                Step::Increment { .. } | Step::Touch { .. } | Step::Merge { .. } => {
                    panic!("records are never incremented")
                }
            }
        }
    }

    #[test]
    fn group_and_replica_ids_are_never_reused() {
        let mut map = map(3);
        for name in ["a", "b"] {
            let create = create_collection(&map, &spec(name, 8, 3), [7; 16], 256).unwrap();
            apply(&mut map, create);
        }
        let (replace, _) = moves::replace_node(&map, "n2", NodeId(9), "n2", "").unwrap();
        apply(&mut map, replace);
        let groups: Vec<_> = map.shards().map(|(_, _, _, shard)| shard.group).collect();
        assert_eq!(groups.iter().collect::<BTreeSet<_>>().len(), 16);
        let founders = map.shards().flat_map(|(_, _, _, shard)| shard.founders.clone());
        let replicas = map.shards().flat_map(|(_, _, _, shard)| shard.replicas.clone());
        let system = map.system_replicas();
        let all: BTreeSet<_> = founders.chain(replicas).chain(system).map(|record| record.replica).collect();
        assert_eq!(
            all.len(),
            16 * 3 + 16 + 3,
            "founders, their replacements, and the system replicas except the old one"
        );
    }

    #[test]
    fn configured_collection_is_created_unless_it_was_deleted() {
        let mut map = map(1);
        let configured = [spec("a", 1, 1), spec("b", 1, 1)];
        let names = |map: &ClusterMap| -> Vec<String> {
            map.lacking(&configured).map(|spec| spec.name.clone()).collect()
        };
        assert_eq!(names(&map), ["a", "b"]);
        let create = create_collection(&map, &configured[0], [7; 16], 256).unwrap();
        apply(&mut map, create);
        assert_eq!(names(&map), ["b"]);
        let delete = delete_collection(&map, &CollectionName::parse("a").unwrap()).unwrap();
        apply(&mut map, delete);
        assert_eq!(names(&map), ["b"]);
        let create = create_collection(&map, &configured[0], [8; 16], 256).unwrap();
        apply(&mut map, create);
        assert_eq!((names(&map), &map.counters.unwrap().record.deleted[..]), (vec!["b".to_owned()], &[][..]));
    }

    #[test]
    fn remembered_deleted_names_are_bounded() {
        let mut counters = Counters::after_bootstrap(1);
        for n in 0..1000 {
            counters.delete(&CollectionName::parse(&format!("c{n}")).unwrap());
        }
        assert_eq!((counters.deleted.len(), counters.deleted[0].as_str()), (256, "c744"));
    }

    #[test]
    fn an_incarnation_is_renewed_once_for_all_replicas_that_ask() {
        let mut map = map(3);
        let create = create_collection(&map, &spec("a", 2, 3), [7; 16], 256).unwrap();
        apply(&mut map, create);
        let of = |map: &ClusterMap| map.collections.values().next().unwrap().record.incarnation.clone();
        let (known, groups) = (of(&map), map.shards().map(|(.., shard)| shard.group).collect::<Vec<_>>());
        let renewed = renew_incarnation(&map, groups[1], &known, [8; 16]).unwrap();
        apply(&mut map, renewed);
        assert_eq!(of(&map), "08".repeat(16));
        assert_eq!(renew_incarnation(&map, groups[0], &known, [9; 16]), None);
        assert_eq!(renew_incarnation(&map, GroupId(999), &known, [9; 16]), None);
    }

    #[test]
    fn preferred_serving_replica_is_listed_first() {
        let mut map = map(3);
        let create = create_collection(&map, &spec("a", 2, 3), [7; 16], 256).unwrap();
        apply(&mut map, create);
        let second = |map: &ClusterMap| map.shards().nth(1).map(|(.., shard)| shard.clone()).unwrap();
        let before = second(&map);
        let last = before.replicas[2].replica;
        let prefer = prefer_replica(&map, before.group, last).unwrap();
        apply(&mut map, prefer);
        let after = second(&map);
        assert_eq!((after.replicas[0].replica, after.replicas.len()), (last, 3));
        assert_eq!(prefer_replica(&map, before.group, last), None);
        assert_eq!(prefer_replica(&map, before.group, ReplicaId(999)), None);
    }

    #[test]
    fn node_is_renamed_unless_the_name_is_taken() {
        let mut map = map(2);
        let renamed = describe_node(&map, NodeId(1000), "new", "b", &Program::default()).unwrap();
        apply(&mut map, renamed);
        let record = map.node_named("new").unwrap();
        assert_eq!(
            (record.id, record.zone.as_str(), record.system_replica),
            (NodeId(1000), "b", ReplicaId(1))
        );
        assert!(matches!(
            describe_node(&map, NodeId(1000), "n2", "", &Program::default()),
            Err(Refused::Exists(_))
        ));
        assert!(matches!(
            describe_node(&map, NodeId(7), "n7", "", &Program::default()),
            Err(Refused::NotFound(_))
        ));
    }

    #[test]
    fn names_are_unique_and_a_node_is_filled_to_its_limit() {
        let mut map = map(1);
        let create = create_collection(&map, &spec("a", 4, 1), [7; 16], 6).unwrap();
        apply(&mut map, create);
        assert!(matches!(create_collection(&map, &spec("a", 1, 1), [7; 16], 6), Err(Refused::Exists(_))));
        assert!(matches!(create_collection(&map, &spec("b", 3, 1), [7; 16], 6), Err(Refused::Quota(_))));
        assert!(create_collection(&map, &spec("b", 2, 1), [7; 16], 6).is_ok());
    }
}
