//! Deleting an object with more entries than one command removes, on a real node that is killed during the
//! delete.

use std::time::Duration;

use odgm_harness::{DEADLINE, Node, within};
use serde_json::json;

use crate::quota::describe;
use crate::zenoh_client::{ask, session};

const ENTRIES: u64 = 12_000;
const TXN_ENTRIES: u64 = 2_000;
/// A debug build takes a long time to replay and remove this many entries.
const SLOW: Duration = DEADLINE.saturating_mul(5);

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_survives_a_kill_and_completes_with_an_event_for_each_entry() {
    let mut node = Node::start();
    for kind in ["raft", "none", "mst"] {
        describe(&node, "create", kind, &format!("partitions: 1\nreplication: {kind}\n"));
        for first in (0..ENTRIES).step_by(TXN_ENTRIES as usize) {
            let put = |n| json!({"put": {"object": "set", "entry": format!("e{n:05}"), "value": "v"}});
            let txn = json!({"then": (first..first + TXN_ENTRIES).map(put).collect::<Vec<_>>()}).to_string();
            let output = node.run_with(&["txn", kind, "--file", "-", "--timeout", "40s"], &txn);
            assert!(output.status.success(), "{output:?}");
        }
        node.done(&["delete", &format!("{kind}/set"), "--timeout", "40s"]);
        node.kill();
        node.launch();
        within(SLOW, "the node is ready", || node.is_ready());
        node.done(&["put", &format!("{kind}/set/e11999"), "again", "--timeout", "40s"]);
        let session = session(node.endpoint()).await;
        let list = format!("odgm/{kind}/0/**");
        assert_eq!(ask(&session, &list, None).await.one().payload().to_bytes(), &b"again"[..], "{kind}");
        // In `mst` the put may replace the deleted entry, which then has no delete event.
        let last = 2 * ENTRIES + u64::from(kind != "mst");
        within(SLOW, "all entries are removed", || {
            node.shard(kind).is_some_and(|shard| shard["revision"].as_u64() >= Some(last))
        });
        assert_eq!(ask(&session, &list, None).await.one().payload().to_bytes(), &b"again"[..], "{kind}");
    }
}
