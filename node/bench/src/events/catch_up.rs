//! Measures a lagging watcher that catches up in pages of `from=` while puts continue in the same shard. The
//! baselines are a bare zenoh reply stream of equal samples, and puts alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard_client::GridClient;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::Attachment;
use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::setup::{self, Bench, OBJECTS, puts};
use crate::echo;
use crate::error::Error;
use crate::load::Measured;
use crate::report::{Report, Row};
use crate::target::{self, Target};

pub(super) const COLLECTION: &str = "behind";
/// Changes per transaction when filling the history.
const BATCH: u64 = 100;
/// Number of transactions in flight.
const WRITERS: u64 = 8;
/// Minimum fraction of each baseline rate that must be reached.
const MIN_RATIO: f64 = 0.5;
/// Timeout of a stream.
const DEADLINE: Duration = Duration::from_secs(600);

/// A count of samples or events, and the time they took.
#[derive(Default)]
struct Flow {
    count: u64,
    took: Duration,
}

impl Flow {
    fn rate(&self) -> f64 {
        if self.took.is_zero() { 0.0 } else { self.count as f64 / self.took.as_secs_f64() }
    }

    fn add(&mut self, round: Flow) {
        self.count += round.count;
        self.took += round.took;
    }
}

/// Streams and catch-ups over the same links.
#[derive(Default)]
struct Pair {
    stream: Flow,
    catch_up: Flow,
}

impl Pair {
    async fn measure(
        &mut self,
        bench: &Bench<'_>,
        target: &Target,
        behind: u64,
        way: Way,
    ) -> Result<(), Error> {
        self.stream.add(stream(bench, behind, way).await?);
        self.catch_up.add(catch_up(bench, target, behind, way).await?);
        Ok(())
    }

    fn add_rows(&self, how: &str, report: &mut Report) -> Row {
        let flow = |name: String, flow: &Flow| Row::new(name, flow.rate(), "events/s");
        report.push(flow(format!("bare reply stream, {how}"), &self.stream));
        report.push(flow(format!("catch-up, {how}"), &self.catch_up).limit(self.stream.rate()));
        let ratio = self.catch_up.rate() / self.stream.rate();
        Row::new(format!("catch-up/stream, {how}"), ratio, "ratio").at_least(MIN_RATIO)
    }
}

/// The route of the samples.
#[derive(Clone, Copy)]
enum Way {
    /// Directly from the node that the session is connected to.
    Direct,
    /// Relayed by another node.
    Relayed,
}

impl Way {
    /// Returns the node to connect to when node `answering` replies.
    fn from(self, answering: usize) -> usize {
        match self {
            Way::Direct => answering,
            Way::Relayed => answering + 1,
        }
    }
}

#[derive(Default)]
struct Rounds {
    direct: Pair,
    relayed: Pair,
    beside_puts: Pair,
    puts_alone: Measured,
    puts_beside_stream: Measured,
    puts_beside_catch_up: Measured,
}

pub(super) async fn measure(bench: &Bench<'_>, report: &mut Report) -> Result<(), Error> {
    let nodes = target::served(bench.root, &bench.nodes, COLLECTION).await?;
    let echo = bench.echo_servers.endpoints();
    let target = Target::connect(bench.root, bench.shape(), &nodes, &echo, COLLECTION).await?;
    let behind = fill(&target, bench).await?;
    let mut rounds = Rounds::default();
    for _ in 0..bench.options.rounds {
        rounds.direct.measure(bench, &target, behind, Way::Direct).await?;
        rounds.relayed.measure(bench, &target, behind, Way::Relayed).await?;
        rounds.puts_alone.add(&puts(bench, bench.options.duration).run(&target).await);
        let (flow, beside) = beside_puts(bench, &target, stream(bench, behind, Way::Direct)).await?;
        rounds.beside_puts.stream.add(flow);
        rounds.puts_beside_stream.add(&beside);
        let (flow, beside) =
            beside_puts(bench, &target, catch_up(bench, &target, behind, Way::Direct)).await?;
        rounds.beside_puts.catch_up.add(flow);
        rounds.puts_beside_catch_up.add(&beside);
    }
    target.close().await;
    rounds.add_rows(report);
    Ok(())
}

impl Rounds {
    fn add_rows(&self, report: &mut Report) {
        let direct = self.direct.add_rows("direct", report);
        let relayed = self.relayed.add_rows("through another node", report);
        let beside_puts = self.beside_puts.add_rows("direct, beside puts", report);
        for (name, puts) in [
            ("puts alone", &self.puts_alone),
            ("puts beside a bare reply stream", &self.puts_beside_stream),
            ("puts beside a catch-up", &self.puts_beside_catch_up),
        ] {
            report.push(Row::new(name, puts.rate(), "op/s").latencies(puts).errors(puts));
        }
        report.push(direct);
        report.push(relayed);
        report.push(beside_puts);
        let mixed = self.beside_puts.catch_up.rate() / self.direct.stream.rate();
        report.push(Row::new("catch-up beside puts/stream alone", mixed, "ratio"));
        let puts = self.puts_beside_catch_up.rate() / self.puts_alone.rate();
        report.push(Row::new("puts beside a catch-up/alone", puts, "ratio").at_least(MIN_RATIO));
    }
}

/// Measures a flow, and the puts that run concurrently for its duration.
async fn beside_puts(
    bench: &Bench<'_>,
    target: &Target,
    flow: impl Future<Output = Result<Flow, Error>>,
) -> Result<(Flow, Measured), Error> {
    let (stop, load) = (CancellationToken::new(), puts(bench, DEADLINE));
    let flow = async {
        let measured = flow.await;
        stop.cancel();
        measured
    };
    let (flow, puts) = tokio::join!(flow, load.run_until(target, &stop));
    Ok((flow?, puts))
}

/// Fills the history and returns its number of changes.
async fn fill(target: &Target, bench: &Bench<'_>) -> Result<u64, Error> {
    let batches = bench.options.behind.div_ceil(BATCH);
    let value = "v".repeat(bench.options.size);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let client = GridClient::new(target.client().session().clone(), target.client().options().clone());
        let (collection, value) = (target.collection().clone(), value.clone());
        writers.spawn(async move {
            for batch in (writer..batches).step_by(WRITERS as usize) {
                let put = |n: u64| {
                    let object = format!("object-{}", n % OBJECTS as u64);
                    json!({"put": {"object": object, "value": value}})
                };
                let changes: Vec<_> = (batch * BATCH..(batch + 1) * BATCH).map(put).collect();
                client.txn(&collection, Partition(0), &json!({"then": changes}), None).await?;
            }
            Ok(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written.map_err(|error| Error::Failed(error.to_string()))?.map_err(Error::Client)?;
    }
    Ok(batches * BATCH)
}

/// Reads the whole history, as `odgm watch --from 1` does.
async fn catch_up(bench: &Bench<'_>, target: &Target, behind: u64, way: Way) -> Result<Flow, Error> {
    let serving = target.serving().await?;
    let session = target::open(&bench.nodes.endpoints(), way.from(serving)).await?;
    let client = GridClient::new(session.clone(), target.client().options().clone());
    let start = Instant::now();
    let mut watch = client.resume(target.collection(), "**", Some(Partition(0)), 1).await?;
    for expected in 1..=behind {
        let next = watch.next().await?.map(|(_, event)| event.found.revision);
        if next != Some(expected) {
            let message = format!("catch-up failed: expected revision {expected}, got {next:?}");
            return Err(Error::Failed(message));
        }
    }
    let took = start.elapsed();
    drop(watch);
    setup::close(session).await;
    Ok(Flow { count: behind, took })
}

/// Receives `count` samples over bare zenoh, each the size of an event.
async fn stream(bench: &Bench<'_>, count: u64, way: Way) -> Result<Flow, Error> {
    let session = target::open(&bench.echo_servers.endpoints(), way.from(0)).await?;
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    let came = Arc::new(AtomicU64::new(0));
    let counted = came.clone();
    let start = Instant::now();
    // A time range disables zenoh's consolidation, which would keep only one reply per key.
    let selector = format!("{}/{COLLECTION}/0/**?stream={count};_time=[now(-1h)..]", echo::key(0));
    session
        .zenoh()
        .get(selector)
        .payload(Bytes::from(vec![b'v'; bench.options.size]))
        .attachment(Attachment::default().encode())
        .timeout(DEADLINE)
        .callback(move |reply| {
            // Dropped with the callback when the query finishes.
            let _ = &ended;
            let is_intact = reply.result().is_ok_and(|sample| !sample.payload().to_bytes().is_empty());
            counted.fetch_add(u64::from(is_intact), Ordering::Relaxed);
        })
        .await
        .map_err(|error| Error::Failed(error.to_string()))?;
    // Always an error: the sender is dropped without sending.
    let _ = end.await;
    let took = start.elapsed();
    setup::close(session).await;
    match came.load(Ordering::Relaxed) {
        came if came == count => Ok(Flow { count, took }),
        came => Err(Error::Failed(format!("the bare stream lost samples: received {came} of {count}"))),
    }
}
