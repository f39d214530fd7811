//! The mapping of captured keys, and the rules for recording captures.

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_state::cluster::capture::{Capture, CaptureSpec, resolve};
use odgm_shard_state::cluster::description::CollectionDescription;
use odgm_shard_state::cluster::map::Revised;
use odgm_shard_state::cluster::program::{APPLICATION_COMMANDS, Program};
use odgm_shard_state::cluster::records::Counters;
use odgm_shard_state::cluster::transaction::{Refused, create_described};
use odgm_shard_state::cluster::{ClusterMap, NodeRecord};
use odgm_transport::KeyExpr;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn every_captured_key_maps_back_to_itself_and_to_no_other_capture(
        chunks in prop::collection::vec("([ab%@ü:\t\u{85}]|%2F){1,4}", 0..5),
        object_chunks in prop::option::of(1..4_u32),
    ) {
        // No wildcard matches a chunk that starts with `@`.
        let path: String = chunks.iter().map(|chunk| format!("/{}", chunk.replacen('@', "x@", 1))).collect();
        let specs = ["a/**", "b/**"].map(|keys| {
            let mut spec = CaptureSpec::new(keys);
            spec.object_chunks = object_chunks;
            spec
        });
        let captures: Vec<_> = resolve(&specs, &[]).unwrap().iter().filter_map(Capture::new).collect();
        for (own, prefix) in ["a", "b"].into_iter().enumerate() {
            let key = KeyExpr::try_from(format!("{prefix}{path}")).unwrap();
            let stored = captures[own].stored_key(&key).unwrap();
            prop_assert!(captures[own].selection(&key).contains(&stored));
            prop_assert_eq!(captures[own].original_key(&stored), Some(key));
            prop_assert_eq!(captures[1 - own].original_key(&stored), None);
        }
    }
}

#[test]
fn a_capture_waits_for_nodes_that_cannot_read_it() {
    let description: CollectionDescription =
        serde_json::from_str(r#"{"name": "fleet", "capture": [{"keys": "fleet/**"}]}"#).unwrap();
    let create = |formats| {
        let mut program = Program::this();
        program.formats = formats;
        let record = NodeRecord {
            id: NodeId(1),
            name: "older".into(),
            zone: String::new(),
            system_replica: ReplicaId(1),
            drained: false,
            program,
        };
        let map = ClusterMap {
            counters: Some(Revised { revision: 1, record: Counters::after_bootstrap(1) }),
            nodes: [(record.id, Revised { revision: 1, record })].into(),
            ..ClusterMap::default()
        };
        create_described(&map, &description, [7; 16], 9)
    };
    assert!(matches!(create(APPLICATION_COMMANDS - 1), Err(Refused::NotNow(why)) if why.contains("older")));
    create(APPLICATION_COMMANDS).unwrap();
}
