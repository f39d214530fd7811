//! Many subscribers over many sessions watch one shard, whose leader changes halfway through. Every
//! subscriber must receive every change exactly once and in order. The acknowledgements define the expected
//! sequence.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use odgm_shard_client::{ClientError, ClientOptions, GridClient, Put};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Attachment, Plane};
use odgm_shard_server::runtime::{CoreRuntime, Runtime};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::zenoh::ZenohSession;
use tokio::task::JoinSet;

use super::follower::{Digest, Follower, Received};
use super::setup::{self, Bench, OBJECTS};
use crate::echo;
use crate::error::Error;
use crate::load::Measured;
use crate::report::{Report, Row};
use crate::target::{self, Target};

pub(super) const COLLECTION: &str = "fanout";
/// Size of the change number at the start of each value.
pub(super) const NUMBER_BYTES: usize = 8;
/// Maximum time without progress.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of samples in the bare publication.
const BARE: u64 = 20_000;

/// All subscribers and their measurements.
struct Audience {
    followers: Vec<Arc<Follower>>,
    /// Delivery delays, per session: the callbacks of a session run sequentially.
    delays: Vec<Arc<Mutex<Measured>>>,
    sessions: Vec<Arc<ZenohSession>>,
    filling: JoinSet<()>,
}

/// The acknowledged writes.
#[derive(Default)]
struct Written {
    /// Pairs of revision and change number.
    changes: Vec<(u64, u64)>,
    puts: Measured,
}

pub(super) async fn measure(bench: &Bench<'_>, report: &mut Report) -> Result<(), Error> {
    let limit = bare(bench).await?;
    let nodes = target::served(bench.root, &bench.nodes, COLLECTION).await?;
    let echo = bench.echo_servers.endpoints();
    let target = Target::connect(bench.root, bench.shape(), &nodes, &echo, COLLECTION).await?;
    let audience = Audience::gather(bench, &target).await?;
    let start = Instant::now();
    let written = write(bench, &target).await?;
    let last = written.changes.len() as u64;
    audience.await_revision(last).await;
    let took = start.elapsed();
    let places: Vec<Received> = audience.followers.iter().map(|follower| follower.place()).collect();
    let whole = judge(&written, &places);

    let puts = &written.puts;
    report.push(Row::new("changes put", puts.rate(), "op/s").latencies(puts).errors(puts));
    let deliveries = last as f64 * places.len() as f64 / took.as_secs_f64();
    report.push(Row::new("deliveries", deliveries, "events/s").limit(limit));
    let mut delays = Measured::default();
    for measured in &audience.delays {
        delays.beside(measured.lock().unpoisoned().clone());
    }
    let row = Row::new("from commit time to a live delivery, p99", delays.quantile_ms(0.99), "ms");
    report.push(row.latencies(&delays));
    let sum = |of: fn(&Received) -> u64| places.iter().map(of).sum::<u64>() as f64;
    report.push(Row::new("repeats dropped", sum(|place| place.repeats), "events"));
    report.push(Row::new("holes", sum(|place| place.holes), "holes"));
    report.push(Row::new("filled by from=", sum(|place| place.replayed), "events"));
    let all = places.len() as f64;
    report.push(
        Row::new("subscribers with all changes in order", whole.count as f64, "subscribers").at_least(all),
    );
    audience.close().await;
    target.close().await;
    whole.fault.map_or(Ok(()), |fault| Err(Error::Failed(fault)))
}

/// The number of subscribers that received all changes, and the first fault among the others.
struct Verdict {
    count: usize,
    fault: Option<String>,
}

/// Compares what each subscriber received with the acknowledged writes.
fn judge(written: &Written, places: &[Received]) -> Verdict {
    let mut digest = Digest::default();
    for (expected, (revision, number)) in (1..).zip(&written.changes) {
        if *revision != expected {
            let fault = format!("revision {revision} was acknowledged, expected {expected}");
            return Verdict { count: 0, fault: Some(fault) };
        }
        digest.add(*revision, &number.to_le_bytes());
    }
    let next = written.changes.len() as u64 + 1;
    let fault_of = |(n, place): (usize, &Received)| {
        let fault = match &place.fault {
            Some(fault) => fault.clone(),
            None if place.next != next => {
                format!("received only the changes below revision {} of {}", place.next, next - 1)
            }
            None if place.digest != digest => {
                "the received changes differ from the acknowledged changes".to_owned()
            }
            None => return None,
        };
        Some(format!("subscriber {n} of {}: {fault}", places.len()))
    };
    let faults: Vec<String> = places.iter().enumerate().filter_map(fault_of).collect();
    Verdict { count: places.len() - faults.len(), fault: faults.into_iter().next() }
}

impl Audience {
    /// Opens the sessions and subscribes.
    async fn gather(bench: &Bench<'_>, target: &Target) -> Result<Self, Error> {
        let mut audience = Audience {
            followers: Vec::new(),
            delays: Vec::new(),
            sessions: Vec::new(),
            filling: JoinSet::new(),
        };
        for n in 0..bench.options.sessions {
            let session = target::open(&bench.nodes.endpoints(), n).await?;
            let delays = Arc::new(Mutex::new(Measured::default()));
            for _ in 0..bench.options.subscribers {
                audience.subscribe(&session, target, &delays).await?;
            }
            audience.delays.push(delays);
            audience.sessions.push(session);
        }
        Ok(audience)
    }

    async fn subscribe(
        &mut self,
        session: &Arc<ZenohSession>,
        target: &Target,
        delays: &Arc<Mutex<Measured>>,
    ) -> Result<(), Error> {
        let (keys, collection) = (target.client().options().keys.clone(), target.collection().clone());
        let key = keys.matching(Plane::Event, &collection, Partition(0), "**");
        let key = key.map_err(|refusal| Error::Usage(refusal.message))?;
        let follower = Arc::new(Follower::new());
        let (taking, delays) = (follower.clone(), delays.clone());
        session
            .zenoh()
            .declare_subscriber(key)
            .callback(move |sample| {
                let attachment = sample.attachment().map(|bytes| bytes.to_bytes()).unwrap_or_default();
                if taking.live(&attachment, &sample.payload().to_bytes())
                    && let Some(committed) = sample.timestamp()
                {
                    let passed = CoreRuntime::wall_clock().saturating_sub(committed.get_time().as_u64());
                    delays.lock().unpoisoned().record(of_ntp64(passed));
                }
            })
            .background()
            .await
            .map_err(|error| Error::Failed(error.to_string()))?;
        self.followers.push(follower.clone());
        let session = session.clone();
        self.filling.spawn(async move { follower.fill(session.as_ref(), &keys, &collection).await });
        Ok(())
    }

    /// Waits until all subscribers have reached revision `last`, or progress stalls.
    async fn await_revision(&self, last: u64) {
        let (mut sum, mut moved) = (0, Instant::now());
        loop {
            let places: Vec<Received> = self.followers.iter().map(|follower| follower.place()).collect();
            if places.iter().all(|place| place.next > last || place.fault.is_some()) {
                return;
            }
            let now: u64 = places.iter().map(|place| place.next).sum();
            if now != sum {
                (sum, moved) = (now, Instant::now());
            }
            if moved.elapsed() > TIMEOUT {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn close(mut self) {
        self.filling.shutdown().await;
        for session in self.sessions {
            setup::close(session).await;
        }
    }
}

/// Converts a difference of NTP64 timestamps to a duration.
fn of_ntp64(passed: u64) -> Duration {
    Duration::from_secs(passed >> 32) + Duration::from_nanos(((passed & 0xffff_ffff) * 1_000_000_000) >> 32)
}

/// Writes all changes and forces a leader change halfway through.
async fn write(bench: &Bench<'_>, target: &Target) -> Result<Written, Error> {
    let options = ClientOptions { deadline: TIMEOUT, ..target.client().options().clone() };
    let clients = bench.options.clients as u64;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    let start = Instant::now();
    for writer in 0..clients {
        let session = target.session(writer as usize);
        let client = GridClient::new(session, options.clone());
        let (collection, acknowledged) = (target.collection().clone(), acknowledged.clone());
        let (changes, size) = (bench.options.changes, bench.options.size);
        writers.spawn(async move {
            let mut written = Written::default();
            for number in (writer..changes).step_by(clients as usize) {
                let key = key(writer, number / clients, clients)?;
                let begun = Instant::now();
                let done = client.put(&collection, &key, Put::value(value(number, size)), None).await?;
                written.puts.record(begun.elapsed());
                written.changes.push((done.revision, number));
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, ClientError>(written)
        });
    }
    let disturbed = disturb(bench, target, &acknowledged);
    let gathered = async {
        let mut all = Written::default();
        while let Some(written) = writers.join_next().await {
            let written = written.map_err(|error| Error::Failed(error.to_string()))??;
            all.changes.extend(written.changes);
            all.puts.beside(written.puts);
        }
        all.puts.took(start.elapsed());
        all.changes.sort_unstable();
        Ok(all)
    };
    let (disturbed, gathered) = tokio::join!(disturbed, gathered);
    disturbed.and(gathered)
}

/// Returns an object key that no other writer uses.
fn key(writer: u64, turn: u64, writers: u64) -> Result<ObjectKey, ClientError> {
    let own = (OBJECTS as u64 / writers).max(1);
    let object = ObjectId::parse(&format!("object-{}", writer + writers * (turn % own)));
    let object = object.map_err(|error| ClientError::Invalid(error.to_string()))?;
    Ok(ObjectKey { object, entry: None })
}

/// Returns a value that starts with `number`.
fn value(number: u64, size: usize) -> Bytes {
    let mut value = vec![b'v'; size.max(NUMBER_BYTES)];
    value[..NUMBER_BYTES].copy_from_slice(&number.to_le_bytes());
    value.into()
}

/// Forces a leader change once half of the changes are acknowledged.
async fn disturb(bench: &Bench<'_>, target: &Target, acknowledged: &AtomicU64) -> Result<(), Error> {
    let (mut seen, mut moved) = (0, Instant::now());
    while seen < bench.options.changes / 2 {
        tokio::time::sleep(PAUSE).await;
        let now = acknowledged.load(Ordering::Relaxed);
        if now != seen {
            (seen, moved) = (now, Instant::now());
        } else if moved.elapsed() > TIMEOUT {
            return Err(Error::Failed(format!("no write was acknowledged for {TIMEOUT:?}")));
        }
    }
    if !bench.options.kill {
        let path = format!("shards/{COLLECTION}/0");
        target.client().admin(&path, Some("transfer"), &[], None).await?;
        return Ok(());
    }
    bench.nodes.kill(target.serving().await?)
}

/// Measures the deliveries per second of bare zenoh, with the same number of subscribers and sessions.
async fn bare(bench: &Bench<'_>) -> Result<f64, Error> {
    let refused = |error: &dyn std::fmt::Display| Error::Failed(error.to_string());
    let count = bench.options.changes.min(BARE);
    let came = Arc::new(AtomicU64::new(0));
    let mut sessions = Vec::new();
    for n in 0..bench.options.sessions {
        let session = target::open(&bench.echo_servers.endpoints(), n).await?;
        for _ in 0..bench.options.subscribers {
            let came = came.clone();
            let counting = session
                .zenoh()
                .declare_subscriber(format!("{}/**", echo::published(&echo::key(0))))
                .callback(move |sample| {
                    came.fetch_add(u64::from(!sample.payload().is_empty()), Ordering::Relaxed);
                });
            counting.background().await.map_err(|error| refused(&error))?;
        }
        sessions.push(session);
    }
    let all = count * (bench.options.sessions * bench.options.subscribers) as u64;
    let publish = |count: u64| {
        let selector = format!("{}/publish?publish={count}", echo::key(0));
        let get = sessions[0].zenoh().get(selector).payload(vec![b'v'; bench.options.size]);
        get.attachment(Attachment::default().encode()).timeout(TIMEOUT)
    };
    // The publisher knows all subscriptions once a sample reaches every subscriber.
    let each = all / count;
    let known = Instant::now();
    while came.swap(0, Ordering::Relaxed) < each {
        if known.elapsed() > TIMEOUT {
            return Err(Error::Failed("the bare publication did not reach its subscribers".into()));
        }
        publish(1).await.map_err(|error| refused(&error))?;
        tokio::time::sleep(PAUSE).await;
    }
    let start = Instant::now();
    let replies = publish(count).await.map_err(|error| refused(&error))?;
    let (mut seen, mut moved) = (0, Instant::now());
    while seen < all && moved.elapsed() < Duration::from_secs(2) {
        tokio::time::sleep(PAUSE).await;
        let now = came.load(Ordering::Relaxed);
        if now != seen {
            (seen, moved) = (now, Instant::now());
        }
    }
    drop(replies);
    for session in sessions {
        setup::close(session).await;
    }
    Ok(seen as f64 / moved.duration_since(start).as_secs_f64())
}
