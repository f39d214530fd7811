//! `odgm collection repartition`: data, request ids, locks and clients carry over, also when nodes are killed.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_harness::load::{Load, LoadOptions};
use odgm_harness::{Cluster, Node, Setup, collection, eventually, key};
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_client::{Consistency, Found, GridClient, Put};
use odgm_shard_protocol::object::{Value, partition_of};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Congestion, Priority, Sample};

async fn fill(client: &GridClient, name: &str, count: usize) {
    let mut loader = Loader::new(client, &collection(name), CopyOptions::default()).await.unwrap();
    let write = |number: usize| Write {
        key: key(&format!("o{}{}", number / 2, ["", "/entry"][number % 2])),
        value: Some(Value {
            payload: format!(r#"{{"n":{number},"pad":"{:200}"}}"#, "").into(),
            encoding: "application/json".into(),
            attachment: number.is_multiple_of(3).then(|| "note".into()),
        }),
        expiry_ms: if number.is_multiple_of(5) { 4_000_000_000_000 } else { 0 },
    };
    loader.write((0..count).map(write)).await.unwrap();
    loader.flush().await.unwrap();
}

/// Returns all keys. Their revisions and commit times are cleared unless `is_exact`.
async fn contents(client: &GridClient, name: &str, is_exact: bool) -> BTreeMap<String, (Found, Option<u64>)> {
    let (mut lister, mut all) = (client.collection(name).unwrap().list("**"), BTreeMap::new());
    while let Some(page) = lister.next_page().await.unwrap() {
        for listed in page.objects {
            let time = listed.found.timestamp.map(|at| at.time).filter(|_| is_exact);
            let revision = if is_exact { listed.found.revision } else { 0 };
            let found = Found { revision, incarnation: [0; 16], timestamp: None, ..listed.found };
            assert!(
                all.insert(listed.key.to_string(), (found, time)).is_none(),
                "{} is listed twice",
                listed.key
            );
        }
    }
    all
}

async fn begin(client: &GridClient, name: &str, partitions: u32) -> serde_json::Value {
    let (path, to) = (format!("collections/{name}"), partitions.to_string());
    client.admin(&path, Some("repartition"), &[("to", &to)], None).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_keeps_its_keys_and_indexes() {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let client = cluster.client(0).await;
    for kind in ["raft", "none", "mst", "eventual"] {
        cluster[0].done(&[
            "collection",
            "create",
            kind,
            "--replication",
            kind,
            "--partitions",
            "2",
            "--index",
            "n=/n",
        ]);
        fill(&client, kind, 300).await;
        let is_exact = matches!(kind, "raft" | "none");
        let (before, first) =
            (contents(&client, kind, is_exact).await, client.meta(&collection(kind)).await.unwrap());
        let done = cluster[1].json(&["collection", "repartition", kind, "3"]);
        assert_eq!((&done["from"], &done["partitions"]), (&2.into(), &3.into()));
        assert_ne!(done["incarnation"], first.incarnation.as_str());
        assert_eq!(contents(&client, kind, is_exact).await, before, "{kind}");
        assert!(cluster[2].done(&["list", kind, "--index", "n", "--eq", "42"]).contains("o21"), "{kind}");
        client.put(&collection(kind), &key("o21"), Put::value("new"), None).await.unwrap();
        eventually("the old replicas are gone", async || {
            cluster.iter().map(|node| node.shards(kind).len()).sum::<usize>()
                == if kind == "none" { 3 } else { 9 }
        })
        .await;
    }
    cluster[0].done(&["cluster", "check"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_ids_conditions_locks_claims_lists_and_caches_carry_over() {
    let node = Node::start();
    let (client, name) = (node.client().await, collection("default"));
    let objects = client.collection("default").unwrap();
    let first = client.increment(&name, &key("counter"), 5, Some("once")).await.unwrap();
    fill(&client, "default", 40).await;
    let lock = objects.lock("dock", Duration::from_secs(6)).await.unwrap();
    let cache = objects.cache("o$*/**").await.unwrap();
    let mut list = objects.list("o$*/**");
    let mut listed = list.next_page().await.unwrap().unwrap().objects;
    node.done(&["collection", "create", "jobs"]);
    fill(&client, "jobs", 24).await;
    let jobs = client.collection("jobs").unwrap();
    let claim = jobs.claim(Duration::from_secs(600)).await.unwrap().unwrap();

    for partitions in ["7", "1"] {
        node.done(&["collection", "repartition", "default", partitions]);
    }
    let repartitioned = node.run(&["collection", "repartition", "jobs", "1"]);
    let warning = odgm_harness::stderr(&repartitioned);
    assert!(
        repartitioned.status.success() && warning.contains("earlier states of jobs"),
        "{repartitioned:?}"
    );

    let repeated = client.increment(&name, &key("counter"), 5, Some("once")).await.unwrap();
    assert_eq!((repeated.revision, &repeated.value[..]), (first.revision, &b"5"[..]));
    let next = client.increment(&name, &key("counter"), 1, None).await.unwrap();
    assert!(next.revision > first.revision && next.version == 2 && next.value == "6", "{next:?}");

    while let Some(page) = list.next_page().await.unwrap() {
        listed.extend(page.objects);
    }
    let mut names: Vec<String> = listed.iter().map(|listed| listed.key.to_string()).collect();
    names.sort();
    names.dedup();
    assert_eq!((listed.len(), names.len()), (40, 40));

    client.delete(&name, &key("o3"), None, None).await.unwrap();
    eventually("the cache follows", async || cache.sync().await.is_ok()).await;
    assert_eq!((cache.len(), cache.get("o3")), (38, None));

    let token = lock.token();
    assert!(lock.is_held());
    lock.release().await.unwrap();
    assert!(objects.lock("dock", Duration::from_secs(6)).wait(Duration::ZERO).await.unwrap().token() > token);

    // Objects of different old partitions share first revisions.
    claim.finish().await.unwrap();
    let mut finished = 1;
    while let Some(claim) = jobs.claim(Duration::from_secs(600)).await.unwrap() {
        claim.finish().await.unwrap();
        finished += 1;
    }
    assert_eq!(finished, 12);

    let object =
        (0..).map(|number| format!("x{number}")).find(|id| partition_of(&key(id).object, 4).0 == 3).unwrap();
    let former = KeyExpr::try_from(format!("odgm/default/3/{object}")).unwrap();
    let reply = client.session().call(Call::new(former, Duration::from_secs(10))).unwrap().next().await;
    let refused = Refusal::decode(&reply.unwrap().unwrap_err()).unwrap();
    assert_eq!((refused.code, &refused.facts["partition"]), (Code::WrongPartition, &0.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repartition_waits_for_an_absent_divergent_replica_and_can_be_cancelled() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    cluster[0].done(&["collection", "create", "poses", "--replication", "mst", "--partitions", "2"]);
    let client = cluster[0].client().await;
    fill(&client, "poses", 20).await;
    cluster[2].kill();
    begin(&client, "poses", 3).await;
    eventually("the cause is reported", async || {
        let described = client.admin("collections/poses", None, &[], None).await.unwrap();
        described["repartition"]["problem"] == "waiting for the replicas on odgm-2"
    })
    .await;
    client.put(&collection("poses"), &key("meanwhile"), Put::value("1"), None).await.unwrap();
    assert!(
        cluster[0]
            .refused(&["collection", "repartition", "poses", "5"])
            .contains("is being repartitioned to 3")
    );
    assert!(cluster[0].done(&["collection", "repartition", "poses", "2"]).starts_with("cancelled"));
    let described = client.admin("collections/poses", None, &[], None).await.unwrap();
    assert!(described["partitions"] == 2 && described["repartition"].is_null(), "{described}");
    assert_eq!(contents(&client, "poses", false).await.len(), 21);
    assert!(cluster[0].refused(&["collection", "repartition", "nosuch", "2"]).contains("NO_COLLECTION"));
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_samples_are_stored_throughout() {
    let node = Node::start();
    node.done(&["collection", "create", "fleet", "--partitions", "2", "--capture", "fleet/**"]);
    let (client, mut published) = (node.client().await, 0);
    begin(&client, "fleet", 3).await;
    eventually("the repartition is complete", async || {
        let key = KeyExpr::try_from(format!("fleet/r{published}")).unwrap();
        let sample = Sample {
            key,
            payload: Some("1".into()),
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        };
        client.session().publish(sample, Priority::Events, Congestion::Block).unwrap();
        published += 1;
        client.admin("collections/fleet", None, &[], None).await.unwrap()["repartition"].is_null()
    })
    .await;
    eventually("all samples are stored", async || contents(&client, "fleet", false).await.len() == published)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checked_clients_see_no_violation_while_nodes_are_killed_during_repartitions() {
    let mut cluster = Cluster::start(&Setup::default());
    cluster[0].done(&["collection", "create", "still", "--partitions", "2"]);
    let client = cluster.client(0).await;
    fill(&client, "still", 12_000).await;
    let (name, pause) = (collection("default"), Duration::from_millis(20));
    let options = LoadOptions {
        login: Default::default(),
        collection: name,
        partitions: 4,
        clients: 4,
        seed: 1,
        pause,
    };
    let mut load = Load::start(cluster.endpoints(), cluster.dir(), options).unwrap();
    load.expect_repartitions().await;
    let mut expected = contents(&client, "still", true).await;
    load.await_changes(30).await;

    // The copy starts again after the kill, and must remove the keys that were deleted meanwhile.
    begin(&client, "default", 6).await;
    begin(&client, "still", 3).await;
    eventually("the copy has begun", async || {
        let described = client.admin("collections/still", None, &[], None).await.unwrap();
        described["repartition"]["copied"] != 0
    })
    .await;
    cluster.kill_all();
    cluster.restart();
    let client = cluster.client(1).await;
    client.delete(&collection("still"), &key("o0"), None, None).await.unwrap();
    expected.retain(|key, _| key != "o0" && key != "o0/entry");
    cluster[1].done(&["collection", "repartition", "default", "6"]);
    cluster[1].done(&["collection", "repartition", "still", "3"]);
    assert_eq!(contents(&client, "still", true).await, expected);
    load.await_changes(30).await;

    begin(&client, "default", 2).await;
    let leader = cluster.await_serving("@system");
    cluster[leader].kill();
    cluster[(leader + 1) % 3].done(&["collection", "repartition", "default", "2"]);
    cluster[leader].restart();
    load.await_changes(30).await;

    let shared = load.shared().clone();
    let summary = load.finish().await;
    assert_eq!(shared.record.violations(), (0, Vec::new()));
    assert!(summary.checked.0 > 0 && summary.revisions.len() == 2, "{summary:?}");
    let found =
        cluster.client(0).await.find(&collection("still"), &key("o1"), Consistency::Linearizable).await;
    assert!(found.unwrap().is_some());
}
