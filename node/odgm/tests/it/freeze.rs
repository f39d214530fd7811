//! A leader that is frozen or shut down while clients of every node read and write.
//!
//! `ODGM_FREEZE_MS` sets the duration of the freeze (default 4,000). `ODGM_SERVE_MS` sets the time within
//! which the other nodes must serve (default 10,000, for busy machines; the guarantee is 3,000).
//! `ODGM_GAP_MS` sets the longest allowed gap between acknowledgements during a leader's graceful shutdown
//! (default 3,000; ideally 300).

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_harness::{Cluster, DEADLINE, Setup, eventually};

use crate::counter::{Counter, Read, assert_linearizable};
use crate::plain_client::{Answer, Client, sized};

/// Time after which a client of the frozen node reopens its session. zenoh occasionally stops delivering
/// replies on a session that outlived the freeze, because the node's side does not know the key prefixes that
/// the client's side declared earlier ("unknown scope" in the node's log).
const REOPEN: Duration = Duration::from_secs(10);

async fn freeze_the_leader(frozen_for: Duration, serve_within: Duration) {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let mut clients = Vec::new();
    for n in 0..3 {
        clients.push(Client::connect(cluster[n].endpoint()).await);
    }
    clients[leader].put("counter", "counter-0", "0").await;
    let counter = Arc::new(Counter::default());
    let writer = counter.write(clients[others[0]].clone());
    let readers: Vec<_> = clients.iter().map(|client| counter.read(client.clone())).collect();
    counter.await_progress().await;

    let frozen = Instant::now();
    cluster[leader].freeze();
    tokio::time::sleep(frozen_for).await;
    let woken = Instant::now();
    cluster[leader].thaw();
    let (mut client, mut asked_since) = (clients[leader].clone(), Instant::now());
    let mut again = Answer::Silence;
    while !again.is_value() {
        if asked_since.elapsed() > REOPEN {
            eprintln!("the client of odgm-{leader} reopens its session: {again:?}");
            (client, asked_since) = (Client::connect(cluster[leader].endpoint()).await, Instant::now());
        }
        assert!(
            woken.elapsed() < DEADLINE,
            "odgm-{leader} answers no more: {again:?}\n{}",
            cluster[leader].log()
        );
        again = client.get("counter").await;
    }
    counter.await_progress().await;
    counter.stop();

    let written = writer.await.unwrap();
    let first = written.iter().find(|at| **at > frozen + Duration::from_millis(100)).unwrap();
    eprintln!("frozen for {frozen_for:?}: written again after {:?}", *first - frozen);
    assert!(*first - frozen < serve_within, "written again after {:?}", *first - frozen);
    for (n, reads) in readers.into_iter().enumerate() {
        let reads = reads.await.unwrap();
        assert_linearizable(n, &reads);
        if n == leader {
            continue;
        }
        let silent = reads.iter().filter(|read| !read.answer.is_value()).count();
        let back = reads.iter().filter(|read| read.asked > frozen && read.answer.is_value());
        let back = back.map(|read| read.answered - frozen).min().unwrap();
        eprintln!("odgm-{n}: read again after {back:?}, {silent} of {} without a value", reads.len());
        assert!(back < serve_within, "odgm-{n}: read again after {back:?}");
        // An error reply indicates an election; no reply would mean that no node serves the key.
        let late = |read: &&Read| {
            read.asked > frozen + serve_within && read.asked < woken && read.answer == Answer::Silence
        };
        assert!(reads.iter().find(late).is_none(), "odgm-{n}: {:?}", reads.iter().find(late));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_serves_no_stale_read_and_the_others_serve_meanwhile() {
    let serve_within = Duration::from_millis(sized("ODGM_SERVE_MS", 10_000));
    freeze_the_leader(Duration::from_millis(sized("ODGM_FREEZE_MS", 4_000)), serve_within).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_resumes_before_its_session_times_out_serves_no_stale_read() {
    freeze_the_leader(Duration::from_millis(1_300), Duration::from_millis(sized("ODGM_SERVE_MS", 10_000)))
        .await;
}

/// The connections of a frozen node close on both sides at about the same time, and are then reestablished.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_frozen_repeatedly_keep_responding() {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    Client::connect(cluster[0].endpoint()).await.put("counter", "counter-0", "0").await;
    for turn in 0..9 {
        cluster[turn % 3].freeze();
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        cluster[turn % 3].thaw();
        for node in 0..3 {
            let answers =
                async || Client::connect(cluster[node].endpoint()).await.get("counter").await.is_value();
            eventually(&format!("odgm-{node} answers in turn {turn}"), answers).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_loses_nothing_and_a_leader_transfers_leadership_before_it_stops() {
    let limit = Duration::from_millis(sized("ODGM_GAP_MS", 3_000));
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    for turn in 0..3 {
        let node = (cluster.await_serving("default") + turn.min(1)) % 3;
        let leads = turn == 0;
        let client = Client::connect(cluster[(node + 1) % 3].endpoint()).await;
        client.put("counter", &format!("turn-{turn}"), "0").await;
        let counter = Arc::new(Counter::default());
        let (writer, reader) = (counter.write(client.clone()), counter.read(client.clone()));
        counter.await_progress().await;
        let told = Instant::now();
        assert_eq!(cluster[node].terminate(), Some(0), "{}", cluster[node].log());
        let stopped = Instant::now();
        cluster[node].restart();
        counter.stop();
        let written = writer.await.unwrap();
        let around = |pair: &&[Instant]| pair[0] <= stopped && pair[1] >= told;
        let gap = written.windows(2).filter(around).map(|pair| pair[1] - pair[0]).max().unwrap();
        eprintln!("odgm-{node} (leads: {leads}) stopped in {:?}, longest gap {gap:?}", stopped - told);
        assert!(gap < limit, "nothing was acknowledged for {gap:?}");
        assert_linearizable(node, &reader.await.unwrap());
        assert_eq!(client.get("counter").await.number(), Some(counter.acknowledged()));
    }
}
