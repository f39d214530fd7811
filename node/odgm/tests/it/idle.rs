//! Idle partitions.

use odgm_harness::{Cluster, Setup, collection, key, until};
use odgm_shard_client::Put;
use odgm_transport::session::{Congestion, Priority, Sample};

fn hibernates(cluster: &Cluster, nodes: &[usize]) -> bool {
    nodes.iter().all(|node| cluster[*node].shard("default").is_some_and(|shard| shard["hibernates"] == true))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_partition_hibernates_until_it_is_used_or_its_leader_is_lost() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let (collection, key) = (collection("default"), key("o"));
    until("all replicas hibernate", || hibernates(&cluster, &[0, 1, 2]));
    let leader = cluster.await_serving("default");
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let client = cluster.client(others[0]).await;

    let first = client.put(&collection, &key, Put::value("first"), None).await.unwrap();
    assert!(!hibernates(&cluster, &[leader]));
    until("they hibernate again", || hibernates(&cluster, &[0, 1, 2]));

    cluster[leader].kill();
    let read = client.get(&collection, &key, Default::default()).await.unwrap();
    assert_eq!(read.value, "first");
    let second = client.put(&collection, &key, Put::value("second"), None).await.unwrap();
    assert!(second.revision > first.revision);
    cluster[leader].restart();
    client.session().close().unwrap();
}

/// Models a sensor that reports once a minute: the put is never retried.
#[tokio::test(flavor = "multi_thread")]
async fn a_plain_put_that_wakes_a_partition_is_stored() {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let client = cluster.client(0).await;
    until("all replicas hibernate", || hibernates(&cluster, &[0, 1, 2]));
    let sample = Sample {
        key: "odgm/default/0/sensor".try_into().unwrap(),
        payload: Some("21".into()),
        encoding: String::new(),
        attachment: None,
        timestamp: None,
    };
    client.session().publish(sample, Priority::Data, Congestion::Block).unwrap();
    until("it is applied", || cluster[0].shard("default").is_some_and(|shard| shard["revision"] == 1));
    let read = client.get(&collection("default"), &key("sensor"), Default::default()).await.unwrap();
    assert_eq!(read.value, "21");
    client.session().close().unwrap();
}
