//! Rotates the cluster secret with rolling restarts while a client writes. Access control is enabled, so the
//! nodes also authenticate to each other with credentials derived from the secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::StreamExt;
use odgm_harness::{Cluster, Setup};
use odgm_shard_client::{GridClient, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};

use crate::access::cluster::{ACCESS, alice};

/// Pause between two writes.
const PAUSE: Duration = Duration::from_millis(2);

/// A single client that writes objects sequentially.
#[derive(Default)]
struct Writer {
    stops: AtomicBool,
    /// The longest time between two acknowledged writes.
    longest_ms: AtomicU64,
}

fn users() -> CollectionName {
    CollectionName::parse("default").unwrap()
}

fn key(number: u64) -> ObjectKey {
    ObjectKey { object: ObjectId::parse(&format!("o{number}")).unwrap(), entry: None }
}

impl Writer {
    /// Writes until told to stop. Returns the number of objects written.
    async fn run(&self, client: &GridClient) -> u64 {
        let (users, mut written, mut last) = (users(), 0, Instant::now());
        while !self.stops.load(Ordering::Relaxed) {
            let put = Put::value(written.to_string());
            let done = client.put(&users, &key(written), put, None).await.unwrap();
            written += 1;
            // The partition numbers its changes, so a lost or duplicated change is detected at the next
            // write.
            assert_eq!(done.revision, written);
            let waited = u64::try_from(last.elapsed().as_millis()).unwrap();
            self.longest_ms.fetch_max(waited, Ordering::Relaxed);
            last = Instant::now();
            tokio::time::sleep(PAUSE).await;
        }
        written
    }

    /// Performs a rolling restart and checks that writes continue: the longest gap between writes must be
    /// shorter than the longest downtime of a node. Returns that gap.
    fn during_restarts(&self, cluster: &mut Cluster) -> Duration {
        self.longest_ms.store(0, Ordering::Relaxed);
        let mut away = Duration::ZERO;
        for node in cluster.iter_mut() {
            let begun = Instant::now();
            assert_eq!(node.terminate(), Some(0), "{}", node.last_log());
            node.restart();
            away = away.max(begun.elapsed());
        }
        let longest = Duration::from_millis(self.longest_ms.load(Ordering::Relaxed));
        assert!(longest < away, "{longest:?} without a write, and a node was away for {away:?}");
        longest
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_is_rotated_by_rolling_restarts_while_a_client_writes() {
    const OLD: &str = "the secret of the first days\n";
    const NEW: &str = "the secret of later days\n";
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    std::fs::write(&file, OLD).unwrap();
    let settings = vec![ACCESS.to_owned(), format!("cluster.secret_file={}", file.display())];
    let mut cluster = Cluster::start(&Setup { settings, partitions: 1, ..Setup::default() });

    let client = Arc::new(alice(cluster.endpoints()).await);
    let writer = Arc::new(Writer::default());
    let (writes, by) = (writer.clone(), client.clone());
    let writing = tokio::spawn(async move { writes.run(&by).await });
    let line = |secret: &str| format!("base64:{}\n", BASE64.encode(secret));
    for secrets in [line(OLD) + &line(NEW), line(NEW) + &line(OLD), NEW.to_owned()] {
        std::fs::write(&file, &secrets).unwrap();
        let longest = writer.during_restarts(&mut cluster);
        eprintln!("{secrets:?}: {longest:?} without a write at most");
    }
    writer.stops.store(true, Ordering::Relaxed);
    let written = writing.await.unwrap();

    let reads = (0..written).map(|number| {
        let client = client.clone();
        async move {
            let found = client.get(&users(), &key(number), Default::default()).await.unwrap();
            assert_eq!(found.value, number.to_string());
        }
    });
    futures_util::stream::iter(reads).buffer_unordered(64).for_each(|()| async {}).await;
    eprintln!("{written} acknowledged writes are there");
    client.session().close().unwrap();
}
