//! Runs closed loops of acknowledged puts and reads against three nodes of odgm, etcd or NATS KV, and prints one
//! line of JSON per workload. `../peers.py` starts the nodes and this program:
//!
//! `odgm-peers CLIENT HOST:PORT,... PID,... SECONDS WORKLOAD...`
//!
//! A workload is `put:N`, `large:N` (puts of 64 KiB) or `get:N` for N concurrent callers, `trickle` for 100 gets per
//! second, or `event` for the time from the start of a put until a watcher has its event.

mod system;

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::StreamExt;
use hdrhistogram::Histogram;
use rand::Rng;
use tokio::task::JoinSet;

use crate::system::Client;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const OBJECTS: usize = 10_000;
const VALUE_BYTES: usize = 256;
const LARGE_BYTES: usize = 64 << 10;
/// The object that `event` writes and watches.
const WATCHED: &str = "watched";
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);
const FILL_CALLERS: usize = 256;
const TRICKLE_INTERVAL: Duration = Duration::from_millis(10);
/// Time before each measurement in which the same load runs.
const WARM_UP: Duration = Duration::from_millis(500);
/// A new leader in odgm publishes events for this long even if it knows of no subscriber.
const SETTLING: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operation {
    /// A put of this many bytes.
    Put(usize),
    Event,
    Get,
    /// A get at a fixed interval.
    Trickle,
}

impl Operation {
    /// Returns the size of the value that the operation writes, if any.
    fn stored_bytes(self) -> Option<usize> {
        match self {
            Operation::Put(bytes) => Some(bytes),
            Operation::Event => Some(VALUE_BYTES),
            Operation::Get | Operation::Trickle => None,
        }
    }
}

/// Runs the callers for `time`, and returns their latencies in nanoseconds. Each caller uses the connections in
/// turn, because it matters whether a node is the leader.
async fn run(
    clients: &[Client],
    operation: Operation,
    callers: usize,
    time: Duration,
) -> anyhow::Result<Histogram<u64>> {
    if operation == Operation::Event {
        return events(clients, time).await;
    }
    let (start, mut tasks) = (Instant::now(), JoinSet::new());
    for caller in 0..callers {
        let mut clients = clients.to_vec();
        tasks.spawn(async move {
            let (mut latencies, mut interval) = (Vec::new(), tokio::time::interval(TRICKLE_INTERVAL));
            for turn in (caller..).take_while(|_| start.elapsed() < time) {
                if operation == Operation::Trickle {
                    interval.tick().await;
                }
                let connection = if callers == 1 { turn } else { caller } % clients.len();
                let (object, begun) = (name(rand::rng().random_range(0..OBJECTS)), Instant::now());
                match operation {
                    Operation::Put(bytes) => clients[connection].put(&object, value(bytes)).await?,
                    _ => clients[connection].get(&object).await?,
                }
                latencies.push(u64::try_from(begun.elapsed().as_nanos())?);
            }
            anyhow::Ok(latencies)
        });
    }
    let mut histogram = Histogram::new(3)?;
    for latencies in tasks.join_all().await {
        latencies?.into_iter().try_for_each(|latency| histogram.record(latency))?;
    }
    Ok(histogram)
}

/// Measures the delay of events at a watcher on each connection in turn, with one put in flight.
async fn events(clients: &[Client], time: Duration) -> anyhow::Result<Histogram<u64>> {
    let mut histogram = Histogram::new(3)?;
    for mut client in clients.iter().cloned() {
        let mut events = client.watch(WATCHED).await?;
        // Skips the current value, which NATS sends first, and lets the subscription reach all nodes.
        while let Ok(Some(())) = tokio::time::timeout(WARM_UP / 5, events.next()).await {}
        let start = Instant::now();
        while start.elapsed() < time / u32::try_from(clients.len())? {
            let begun = Instant::now();
            let arrival = async {
                tokio::time::timeout(EVENT_TIMEOUT, events.next()).await?.context("the watch has ended")?;
                Ok(begun.elapsed())
            };
            let ((), delay) = tokio::try_join!(client.put(WATCHED, value(VALUE_BYTES)), arrival)?;
            histogram.record(u64::try_from(delay.as_nanos())?)?;
        }
    }
    Ok(histogram)
}

async fn fill(clients: &[Client]) -> anyhow::Result<()> {
    let mut tasks = JoinSet::new();
    for (first, mut client) in (0..FILL_CALLERS).zip(clients.iter().cycle().cloned()) {
        tasks.spawn(async move {
            for object in (first..OBJECTS).step_by(FILL_CALLERS) {
                client.put(&name(object), value(VALUE_BYTES)).await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

fn name(object: usize) -> String {
    format!("object-{object}")
}

fn value(bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    rand::rng().fill(&mut value[..]);
    value.into()
}

/// Returns the user and system time of some processes in seconds; see proc_pid_stat(5).
fn processor_time(pids: &str) -> anyhow::Result<f64> {
    let mut ticks = 0.0;
    for pid in pids.split(',') {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        for field in stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2) {
            ticks += field.parse::<f64>()?;
        }
    }
    Ok(ticks / 100.0)
}

/// Returns the mean number of bytes that some processes have written to storage; see proc_pid_io(5).
fn mean_written_bytes(pids: &str) -> anyhow::Result<f64> {
    let mut bytes = 0.0;
    for pid in pids.split(',') {
        let io = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
        let field = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        bytes += field.context("the kernel does not count written bytes")?.parse::<f64>()?;
    }
    Ok(bytes / pids.split(',').count() as f64)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [client, endpoints, pids, seconds, workloads @ ..] = arguments.as_slice() else {
        bail!("usage: odgm-peers CLIENT HOST:PORT,... PID,... SECONDS WORKLOAD...");
    };
    let endpoints: Vec<String> = endpoints.split(',').map(String::from).collect();
    let clients = Client::connect(client, &endpoints).await.context("failed to connect")?;
    fill(&clients).await.context("failed to create the objects")?;
    let filled = Instant::now();
    for workload in workloads {
        let (operation, callers) = match workload.split_once(':') {
            Some(("put", callers)) => (Operation::Put(VALUE_BYTES), callers.parse()?),
            Some(("large", callers)) => (Operation::Put(LARGE_BYTES), callers.parse()?),
            None if workload == "event" => (Operation::Event, 1),
            Some(("get", callers)) => (Operation::Get, callers.parse()?),
            None if workload == "trickle" => (Operation::Trickle, 1),
            _ => bail!("unknown workload {workload}"),
        };
        if matches!(operation, Operation::Put(_)) && matches!(clients[0], Client::Zenoh(..) | Client::Odgm(_)) {
            tokio::time::sleep(SETTLING.saturating_sub(filled.elapsed())).await;
        }
        run(&clients, operation, callers, WARM_UP).await?;
        let written = mean_written_bytes(pids)?;
        let (start, servers, own) = (Instant::now(), processor_time(pids)?, processor_time("self")?);
        let latencies = run(&clients, operation, callers, Duration::from_secs_f64(seconds.parse()?)).await?;
        let (servers, own) = (processor_time(pids)? - servers, processor_time("self")? - own);
        let (count, elapsed) = (latencies.len() as f64, start.elapsed().as_secs_f64());
        let written = mean_written_bytes(pids)? - written;
        let written_per_byte = operation.stored_bytes().map(|bytes| written / (count * bytes as f64));
        let ms = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e6;
        println!(
            concat!(
                r#"{{"workload":"{}","rate":{},"p50_ms":{},"p99_ms":{},"#,
                r#""server_us":{},"client_us":{},"cores":{},"written_per_byte":{}}}"#,
            ),
            workload,
            count / elapsed,
            ms(0.5),
            ms(0.99),
            servers * 1e6 / count,
            own * 1e6 / count,
            servers / elapsed,
            written_per_byte.map_or("null".into(), |ratio| ratio.to_string()),
        );
    }
    // The clients need no orderly shutdown, and the nodes are stopped next.
    std::process::exit(0)
}
