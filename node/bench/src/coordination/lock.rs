//! The hand-over of a contended lock: the time from the holder's call of release to the next holder's grant.
//!
//! The baseline is one put at a time, from each of the contenders' sessions in turn.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;

use super::clients::{Clients, Took, Turn, rate};
use crate::arguments::BenchCoordination;
use crate::load::Measured;
use crate::report::{Report, Row};

/// Maximum median of the hand-over, in median put latencies.
const MAX_RATIO: f64 = 2.0;
const TTL: Duration = Duration::from_secs(30);

pub(super) async fn measure(clients: &Clients, options: &BenchCoordination, report: &mut Report) {
    let (mut puts, mut hand_overs) = (Measured::default(), Measured::default());
    for _ in 0..options.rounds {
        puts.add(&put_in_turn(clients, options).await);
        hand_overs.add(&contend(clients, options.duration).await);
    }
    report.push(rate("put closed 1".to_owned(), &puts));
    report.push(rate(format!("lock hand-over among {}", options.contenders), &hand_overs));
    let ratio = hand_overs.quantile_ms(0.5) / puts.quantile_ms(0.5);
    report.push(Row::new("hand-over/put p50", ratio, "ratio").at_most(MAX_RATIO));
}

async fn put_in_turn(clients: &Clients, options: &BenchCoordination) -> Measured {
    let (start, value, mut measured) =
        (Instant::now(), Bytes::from(vec![b'v'; options.size]), Measured::default());
    for client in (0..options.contenders).cycle() {
        let begun = Instant::now();
        match clients.collection(client).put("object", value.clone()).await {
            Ok(_) => measured.record(begun.elapsed()),
            Err(error) => measured.fail(error.to_string()),
        }
        if start.elapsed() >= options.duration {
            break;
        }
    }
    measured.took(start.elapsed());
    measured
}

/// Each contender releases the lock as soon as it has it, and queues again.
async fn contend(clients: &Clients, duration: Duration) -> Measured {
    let released = Arc::new(Mutex::new(None::<Instant>));
    let turn = move |Turn { collection, .. }| {
        let released = released.clone();
        async move {
            let lock = collection.lock("lock", TTL).await?;
            let now = Instant::now();
            let previous = released.lock().unpoisoned().replace(now);
            lock.release().await?;
            Ok(previous.map_or(Took::Nothing, |previous| Took::Part(now - previous)))
        }
    };
    clients.run(duration, turn).await
}
