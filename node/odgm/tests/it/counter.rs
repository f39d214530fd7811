//! A counter that one client writes and others read while the nodes are disrupted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use odgm_harness::eventually;
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::plain_client::{Answer, Client};

/// Pause between two operations of a client.
const PAUSE: Duration = Duration::from_millis(10);

/// One read of the counter.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) asked: Instant,
    pub(crate) answered: Instant,
    /// The last value acknowledged before the read was sent.
    acknowledged: u64,
    pub(crate) answer: Answer,
}

/// The counter and its last acknowledged value.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    acknowledged: AtomicU64,
    stop: AtomicBool,
}

impl Counter {
    /// Increments the counter until stopped. Returns the time at which each value was acknowledged.
    pub(crate) fn write(self: &Arc<Self>, client: Client) -> JoinHandle<Vec<Instant>> {
        let counter = self.clone();
        tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            let writer = Uuid::new_v4();
            for n in 1.. {
                client.put("counter", &format!("{writer}-{n}"), n.to_string()).await;
                counter.acknowledged.store(n, Ordering::SeqCst);
                acknowledged.push(Instant::now());
                if counter.stop.load(Ordering::SeqCst) {
                    break;
                }
                tokio::time::sleep(PAUSE).await;
            }
            acknowledged
        })
    }

    /// Reads the counter until stopped.
    pub(crate) fn read(self: &Arc<Self>, client: Client) -> JoinHandle<Vec<Read>> {
        let counter = self.clone();
        tokio::spawn(async move {
            let mut reads = Vec::new();
            while !counter.stop.load(Ordering::SeqCst) {
                let acknowledged = counter.acknowledged();
                let asked = Instant::now();
                let answer = client.get("counter").await;
                reads.push(Read { asked, answered: Instant::now(), acknowledged, answer });
                tokio::time::sleep(PAUSE).await;
            }
            reads
        })
    }

    /// Returns the last acknowledged value.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits until the counter advances.
    pub(crate) async fn await_progress(&self) {
        let wanted = self.acknowledged() + 10;
        eventually("the counter goes on", async || self.acknowledged() >= wanted).await;
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

/// Asserts that no read returns a value older than the one acknowledged before it was sent, and that none
/// reports the key as absent.
pub(crate) fn assert_linearizable(node: usize, reads: &[Read]) {
    assert!(!reads.is_empty());
    for read in reads {
        assert_ne!(read.answer, Answer::Refused("NOT_FOUND".into()), "odgm-{node}: {read:?}");
        if read.answer.is_value() {
            assert!(read.answer.number() >= Some(read.acknowledged), "odgm-{node} is stale: {read:?}");
        }
    }
}
