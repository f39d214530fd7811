//! The newest write of a key wins: under overload, over many keys, and against commands.

use odgm_harness::{Node, eventually};

use super::{await_capture, delete, dropped, put, values};
use crate::zenoh_client::{ask, session};

#[tokio::test(flavor = "multi_thread")]
async fn overload_keeps_the_last_values_and_a_wildcard_reaches_more_keys_than_fit_in_the_queue() {
    let fleet = "collections=[{name: fleet, partitions: 1, capture: [{keys: fleet/**}], events: {retain: {count: 99}}}]";
    let node = Node::start_with(None, &[fleet, "limits.inflight_bytes=1MiB", "limits.value_bytes=256KiB"]);
    let client = session(node.endpoint()).await;
    await_capture(&client, "fleet").await;
    assert!(ask(&client, "fleet/**?_time=[..]", None).await.errors.is_empty());
    let (image, mut sent) = (|number: usize| number.to_string() + &" ".repeat(200_000), 0);
    while dropped(&node, "fleet", "overload") == 0 {
        for _ in 0..100 {
            sent += 1;
            put(&client, "fleet/map", &image(sent)).await;
            put(&client, &format!("fleet/quiet/{sent}"), "").await;
        }
    }
    eventually("the last image is stored", async || {
        values(&client, "fleet/map").await["fleet/map"] == image(sent)
    })
    .await;
    for thousands in 0..5 {
        eventually("no quiet key is lost", async || {
            node.done(&["list", "fleet", "--count"]) == (sent + 1 + thousands * 1000).to_string()
        })
        .await;
        for number in 0..1000 {
            put(&client, &format!("fleet/tag/{thousands}/{number}"), "").await;
        }
    }
    put(&client, "fleet/tag/**", "all").await;
    assert_eq!(
        values(&client, "fleet/tag/**").await.into_values().filter(|value| value == "all").count(),
        5000
    );
    delete(&client, "fleet/**").await;
    put(&client, "fleet/tag/4/999", "later").await;
    // The command waits for the deletes of all keys before it.
    ask(&client, "odgm/@cmd/fleet/0/tag%2F4%2F998?op=put;timeout=30s", Some(b"command")).await.one();
    assert_eq!(Vec::from_iter(values(&client, "fleet/**").await.into_values()), ["command", "later"]);
    assert!(
        ask(&client, "fleet/map?_time=[..]", None).await.refused("COMPACTED")["complete_since_unix_ms"]
            .is_u64()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_key_stays_deleted_through_an_interval_and_a_repartition() {
    let node = Node::start_with(
        None,
        &[
            "collections=[{name: jobs, partitions: 1, capture: [{keys: jobs/**}, {keys: slow/**, every: 1h}]}]",
        ],
    );
    let (client, grid) = (session(node.endpoint()).await, node.client().await);
    await_capture(&client, "jobs").await;
    for value in ["first", "waits"] {
        put(&client, "slow/a", value).await;
        assert_eq!(values(&client, "slow/a").await["slow/a"], "first");
    }
    let jobs = grid.collection("jobs").unwrap();
    jobs.delete("slow%2F%2Fa").await.unwrap();
    assert_eq!(super::history(&client, "slow/a").await, ["first", "waits", "deleted"]);
    let _lock = jobs.lock("dock", odgm_harness::DEADLINE).await.unwrap();
    for number in 0.. {
        let job = format!("job{number}");
        put(&client, &format!("jobs/{job}"), "to do").await;
        eventually("the job is stored", async || jobs.delete(&job).if_present().await.is_ok()).await;
        if grid.admin("collections/jobs", Some("repartition"), &[("to", "2")], None).await.unwrap()["repartition"].is_null() {
            break;
        }
    }
    assert_eq!(Vec::from_iter(values(&client, "jobs/**").await.into_keys()), ["jobs/dock"]);
    assert_eq!(jobs.put("dock", "data").await.unwrap_err().code(), Some(odgm::Code::Locked));
}
