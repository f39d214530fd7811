//! Finds locks that are lost needlessly. Each node has a keeper, which holds a lock and knows all endpoints, and a
//! witness, which renews a key of the same partition through that node only. A keeper may lose its lock only if no
//! witness was served without interruption.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::partition_of;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::login::Login;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::Connection;
use super::coordinator::LOCKS;
use super::worker::Shared;
use crate::key;

/// The default of `odgm lock`.
const TTL: Duration = Duration::from_secs(10);
/// Time after which a keeper returns to its own node, so that every fault hits one.
const HOLD: Duration = Duration::from_secs(20);
/// Service that suffices for a renewal: an attempt that times out, a move, and the next attempt.
const SUFFICIENT: Duration = Duration::from_secs(5);
/// Delay between the requests of a witness, and the longest gap that is no interruption.
const PAUSE: Duration = Duration::from_millis(250);
const MAX_GAP: Duration = Duration::from_secs(1);

/// The start and the end of the latest uninterrupted service, per node.
type Service = Arc<Mutex<Vec<(Instant, Instant)>>>;

pub(super) fn spawn(tasks: &mut JoinSet<()>, endpoints: &[String], login: &Login, shared: &Arc<Shared>) {
    let service = Arc::new(Mutex::new(vec![(Instant::now(), Instant::now()); endpoints.len()]));
    for node in 0..endpoints.len() {
        tasks.spawn(keep(node, Connection::new(endpoints, login, node), service.clone(), shared.clone()));
        let only = Connection::new(&endpoints[node..=node], login, 0);
        tasks.spawn(witness(node, only, service.clone(), shared.clone()));
    }
}

async fn keep(node: usize, mut connection: Connection, service: Service, shared: Arc<Shared>) {
    let (name, runs) = (name("kept", node), || !shared.stop.load(Ordering::SeqCst));
    while runs() {
        sleep(PAUSE).await;
        let Some(client) = connection.client().await else { continue };
        let Ok(lock) = client.collection(LOCKS).unwrap().lock(&name, TTL).wait(MAX_GAP).await else {
            continue;
        };
        let granted = Instant::now();
        while runs() && lock.is_held() && granted.elapsed() < HOLD {
            sleep(PAUSE / 5).await;
        }
        if !lock.is_held() {
            let lost = Instant::now();
            sleep(MAX_GAP).await;
            let covers = |(from, to): &(Instant, Instant)| *from + SUFFICIENT <= lost && lost <= *to;
            if let Some(serving) = service.lock().unpoisoned().iter().position(covers) {
                shared.record.violated(format!(
                    "lock {name} was lost after {:.1?}, although odgm-{serving} had served its partition for {SUFFICIENT:?}", lost - granted
                ));
            }
        }
        drop(lock.release().await);
        connection.close().await;
    }
    connection.close().await;
}

async fn witness(node: usize, mut connection: Connection, service: Service, shared: Arc<Shared>) {
    let name = name("witness", node);
    while !shared.stop.load(Ordering::SeqCst) {
        sleep(PAUSE).await;
        let Some(client) = connection.client().await else { continue };
        let (locks, sent) = (client.collection(LOCKS).unwrap(), Instant::now());
        let is_renewed = locks.put(&name, "").ttl(TTL).await.is_ok();
        let (from, to) = &mut service.lock().unpoisoned()[node];
        if !is_renewed || to.elapsed() > MAX_GAP {
            *from = Instant::now();
        }
        *to = sent;
    }
    connection.close().await;
}

/// Returns an object of partition 0, whether the collection has one, two or three partitions.
fn name(role: &str, node: usize) -> String {
    let mut names = (0..u32::MAX).map(|suffix| format!("{role}{node}-{suffix}"));
    names.find(|name| partition_of(&key(name).object, 6).0 == 0).unwrap()
}
