//! Benchmarks acknowledged puts and reads on odgm, etcd and NATS KV. The systems take turns running the same
//! closed loop.
//!
//! `run.sh` starts three nodes of each system and then this program. Every system has one replicated group,
//! eight connections spread over its nodes, and its own client library.

mod system;

use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use hdrhistogram::Histogram;
use rand::Rng;
use tokio::task::JoinSet;

use crate::system::{Client, System};

/// Six rounds let a single client use each of the three nodes twice, because it matters whether that node is
/// the leader.
const ROUNDS: usize = 6;
const TURN: Duration = Duration::from_millis(1500);
const CLIENTS: [usize; 2] = [1, 64];
const CONNECTIONS: usize = 8;
const OBJECTS: u32 = 10_000;
const VALUE_BYTES: usize = 256;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Put,
    Get,
}

/// The combined results of all turns of one kind.
struct Measured {
    latencies: Histogram<u64>,
    rates: Vec<f64>,
}

impl Measured {
    fn new() -> anyhow::Result<Self> {
        Ok(Measured { latencies: Histogram::new(3)?, rates: Vec::new() })
    }

    fn row(&mut self) -> String {
        self.rates.sort_by(f64::total_cmp);
        let ms = |quantile| self.latencies.value_at_quantile(quantile) as f64 / 1e6;
        let (median, least) = (self.rates[self.rates.len() / 2], self.rates[0]);
        let most = self.rates[self.rates.len() - 1];
        format!("{median:.0} ({least:.0} to {most:.0}) | {:.2} | {:.2}", ms(0.5), ms(0.99))
    }
}

async fn turn(
    clients: &[Client],
    count: usize,
    operation: Operation,
    into: &mut Measured,
) -> anyhow::Result<()> {
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for n in 0..count {
        let mut client = clients[n % clients.len()].clone();
        tasks.spawn(async move {
            let mut latencies = Histogram::<u64>::new(3)?;
            while start.elapsed() < TURN {
                let object = format!("object-{}", rand::rng().random_range(0..OBJECTS));
                let begun = Instant::now();
                match operation {
                    Operation::Put => client.put(&object, value()).await?,
                    Operation::Get => client.get(&object).await?,
                }
                latencies.record(u64::try_from(begun.elapsed().as_nanos())?)?;
            }
            anyhow::Ok(latencies)
        });
    }
    let before = into.latencies.len();
    while let Some(latencies) = tasks.join_next().await {
        into.latencies.add(latencies??)?;
    }
    into.rates.push((into.latencies.len() - before) as f64 / start.elapsed().as_secs_f64());
    Ok(())
}

async fn fill(clients: &[Client]) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for (first, mut client) in (0..).zip(clients.to_vec()) {
        tasks.spawn(async move {
            for object in (first..OBJECTS).step_by(CONNECTIONS) {
                client.put(&format!("object-{object}"), value()).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn value() -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    rand::rng().fill(&mut value[..]);
    value.into()
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut systems = Vec::new();
    for system in System::ALL {
        let mut clients = Vec::new();
        for n in 0..CONNECTIONS {
            clients.push(system.connect(n).await.with_context(|| format!("connecting to {system:?}"))?);
        }
        // Create all objects before any reads.
        fill(&clients).await.with_context(|| format!("{system:?}"))?;
        systems.push((system, clients));
    }
    println!(
        "| {VALUE_BYTES} B, median of {ROUNDS} turns | operations/s | p50 ms | p99 ms |\n|---|---|---|---|"
    );
    for operation in [Operation::Put, Operation::Get] {
        for count in CLIENTS {
            let mut measured = systems.iter().map(|_| Measured::new()).collect::<anyhow::Result<Vec<_>>>()?;
            for round in 0..ROUNDS {
                for n in 0..systems.len() {
                    let n = (n + round) % systems.len();
                    let (system, clients) = &systems[n];
                    let mut clients = clients.clone();
                    clients.rotate_left(round);
                    turn(&clients, count, operation, &mut measured[n])
                        .await
                        .with_context(|| format!("{system:?}"))?;
                }
            }
            for ((system, _), measured) in systems.iter().zip(&mut measured) {
                println!("| {operation:?}, {count} clients, {system} | {} |", measured.row());
            }
        }
    }
    Ok(())
}
