//! Fuzzes the requests that create and change collections, from their text to the records of the system shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, NodeId, ReplicaId};
use odgm_shard_server::cluster::description::{CollectionDefinition, UpdateBody};
use odgm_shard_server::cluster::moves::PlacementLimits;
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::votes::{Standing, Votes};
use odgm_shard_server::cluster::{
    ClusterMap, NodeRecord, ReplicaRecord, capture, repartition, restore, transaction,
};
use odgm_shard_server::state::{Batch, Command, Input, ObjectTable, Operation, Position};
use odgm_storage::data::memory::MemoryData;
use odgm_transport::KeyExpr;
use odgm_transport::session::{Query, Reply, Responder};

use crate::clients::request::AdminRequest;

const ROOT: &str = "odgm";
const REPLICAS_PER_NODE: usize = 16;

/// Runs a request on a cluster that has the collection `fleet`. The input has the key below `@admin/collections/` and
/// the parameters on a line each, followed by the payload.
pub fn run(input: &[u8]) -> bool {
    thread_local!(static CLUSTER: (Vec<Operation>, ClusterMap) = cluster());
    CLUSTER.with(|(history, map)| {
        let Some(operation) = parse(input).and_then(|request| operation(map, &request)) else { return false };
        for collection in records(history.iter().cloned().chain([operation])).collections.values() {
            collection.record.spec.validate().expect("a recorded collection is valid");
            let is_valid = |spec| capture::Capture::new(spec).is_some();
            assert!(collection.record.capture.iter().all(is_valid), "a recorded capture is valid");
        }
        true
    })
}

/// Returns valid inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "a\nop=create;rid=1\n",
        "a\nop=create\nname: a\npartitions: '2'\nreplication: EVENTUAL\ntombstones: {retain: 1h 30m}\nindexes:\n  - \
         &i {name: n, path: /n~0}\n  - name: e\n    entry: e\nlimits: {value_bytes: 1.5MiB, objects: 7}\n",
        "a\nop=restore;id=x\n{\"replicas\": 1, \"events\": {\"retain\": {\"count\": 9, \"bytes\": 10, \"age\": \"2.5d\"}}}",
        "a\nop=create\ncapture: [{keys: a/**/b$*, object_chunks: 2, ttl: &t 90s, every: *t}, {keys: b/*}]",
        "fleet\nop=update\nreplicas: 2\nevents: {enabled: 'false'}\nlimits: {writes_per_second: 1, bytes: 1GB}",
        "fleet\nop=update\ncapture:\n- keys: fleet/**\n  strip_prefix: true\n",
        "fleet\nop=repartition;to=3",
    ];
    seeds.map(Vec::from).into()
}

#[derive(Debug)]
struct NoCaller;

impl Responder for NoCaller {
    fn respond(self: Box<Self>, _: Reply) {}

    fn send(&self, _: Reply) -> odgm_transport::Result<()> {
        Ok(())
    }
}

fn parse(input: &[u8]) -> Option<AdminRequest> {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let mut text = || std::str::from_utf8(lines.next()?).ok();
    let key = KeyExpr::try_from(format!("{ROOT}/@admin/collections/{}", text()?)).ok()?;
    let mut query = Query::new(key, text()?.to_owned(), Box::new(NoCaller));
    query.payload = lines.next().map(Bytes::copy_from_slice);
    AdminRequest::parse(ROOT, &query).ok()
}

/// Computes the change of the records, as `admin::collections` does.
fn operation(map: &ClusterMap, request: &AdminRequest) -> Option<Operation> {
    let (name, incarnation) = (request.path.get(1)?, [7; 16]);
    match request.op.as_deref()? {
        "create" | "restore" => {
            let description: CollectionDefinition = request.body_named(name).ok()?;
            capture::check_root(&description.capture, ROOT).ok()?;
            match request.parameter("id") {
                Some(id) => {
                    restore::begin_defined(map, &description, id, incarnation, REPLICAS_PER_NODE).ok()
                }
                None => transaction::create_defined(map, &description, incarnation, REPLICAS_PER_NODE).ok(),
            }
        }
        "update" => {
            let update = request.body_named::<UpdateBody>(name).ok()?.changes();
            capture::check_root(update.capture.as_deref().unwrap_or_default(), ROOT).ok()?;
            let present = BTreeSet::from_iter(map.nodes.keys().copied());
            let groups =
                BTreeMap::from_iter(map.shards().map(|(.., shard)| (shard.group, healthy(&shard.replicas))));
            let limits =
                PlacementLimits { present: &present, groups: &groups, replicas_per_node: REPLICAS_PER_NODE };
            transaction::update_collection(map, &CollectionName::parse(name).ok()?, update, &limits).ok()
        }
        "repartition" => {
            let (name, to) = (CollectionName::parse(name).ok()?, request.parameter("to")?.parse().ok()?);
            repartition::begin(map, &name, to, incarnation, REPLICAS_PER_NODE).ok()?
        }
        _ => None,
    }
}

fn healthy(replicas: &[ReplicaRecord]) -> Standing {
    let votes = Votes { term: 1, quorums: vec![replicas.to_vec()], behind: Vec::new() };
    Standing { running: replicas.iter().copied().collect(), votes: Some(votes) }
}

/// Returns the operations that form the cluster, and its records.
fn cluster() -> (Vec<Operation>, ClusterMap) {
    let node = |number| NodeRecord {
        id: NodeId(number),
        name: format!("node-{number}"),
        zone: String::new(),
        system_replica: ReplicaId(number),
        drained: false,
        program: Program::this(),
    };
    let bootstrap = transaction::bootstrap(&[1, 2, 3].map(node));
    let fleet = parse(b"fleet\nop=create\n{partitions: 2, replicas: 1, capture: [{keys: fleet/**}]}")
        .and_then(|request| operation(&records([bootstrap.clone()]), &request));
    let history = vec![bootstrap, fleet.expect("the request is valid")];
    (history.clone(), records(history))
}

fn records(operations: impl IntoIterator<Item = Operation>) -> ClusterMap {
    let mut table = ObjectTable::open(Arc::new(MemoryData::new(1 << 30))).expect("an empty table opens");
    let commands = operations.into_iter().map(|operation| Command { rid: None, operation }).collect();
    let batch = Input::Batch(Batch { time: 1 << 32, rid_window_ms: 0, commands });
    table.apply(vec![(Position { term: 1, index: 1 }, batch)]).expect("an accepted change applies");
    ClusterMap::read(&table.view()).expect("every node can read the records")
}
