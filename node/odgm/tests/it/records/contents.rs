//! Reads and compares the keys of collections, by plain lists.

use std::collections::BTreeMap;

use odgm_harness::Node;
use odgm_shard_client::GridClient;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::ObjectKey;

pub(crate) type Contents = BTreeMap<ObjectKey, Write>;

/// A deadline travels as a time to live, so it moves by the time that the request takes.
const DEADLINE_TOLERANCE_MS: u64 = 60_000;

pub(crate) async fn contents(client: &GridClient, collection: &str) -> Contents {
    let (mut lister, mut keys) = (client.collection(collection).unwrap().list("**"), Contents::new());
    while let Some(page) = lister.next_page().await.unwrap() {
        keys.extend(page.objects.into_iter().map(|listed| (listed.key.clone(), listed.into())));
    }
    keys
}

#[track_caller]
pub(crate) fn assert_equal(found: &Contents, expected: &Contents) {
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()));
    for (found, expected) in found.values().zip(expected.values()) {
        assert_eq!(found.value, expected.value, "{}", found.key);
        assert!(
            found.expiry_ms.abs_diff(expected.expiry_ms) < DEADLINE_TOLERANCE_MS,
            "{found:?}, {expected:?}"
        );
    }
}

/// Writes a file in the node's directory, and returns its path.
pub(super) fn save(node: &Node, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = node.dir().join(name);
    std::fs::write(&path, bytes).unwrap();
    path.display().to_string()
}
