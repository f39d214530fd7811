//! Rotates the cluster secret with rolling restarts while a client writes. Access control is enabled, so the
//! nodes also authenticate to each other with credentials derived from the secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::StreamExt;
use odgm_harness::{Cluster, Setup, until};
use odgm_shard_client::{GridClient, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};

use crate::access::cluster::{ACCESS, alice};

/// Pause between two writes.
const PAUSE: Duration = Duration::from_millis(2);

/// A single client that writes objects sequentially.
#[derive(Default)]
struct Writer {
    stops: AtomicBool,
    acknowledged: AtomicU64,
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
        let (users, mut written) = (users(), 0);
        while !self.stops.load(Ordering::Relaxed) {
            let put = Put::value(written.to_string());
            let done = client.put(&users, &key(written), put, None).await.unwrap();
            written += 1;
            // The partition numbers its changes, so a lost or duplicated change is detected at the next
            // write.
            assert_eq!(done.revision, written);
            self.acknowledged.store(written, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        written
    }

    /// Performs a rolling restart, and checks that writes continue while each node is down and after it is back.
    fn during_restarts(&self, cluster: &mut Cluster) {
        let await_writes = || {
            let before = self.acknowledged.load(Ordering::Relaxed);
            // One write may have been committed earlier.
            until("writes are acknowledged", || self.acknowledged.load(Ordering::Relaxed) > before + 1);
        };
        for node in cluster.iter_mut() {
            assert_eq!(node.terminate(), Some(0), "{}", node.last_log());
            await_writes();
            node.restart();
            await_writes();
        }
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
        writer.during_restarts(&mut cluster);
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
