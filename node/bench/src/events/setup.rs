//! Setup shared by the parts of the benchmark: the nodes and echo servers of a run, and the load on them.

use std::sync::Arc;
use std::time::Duration;

use odgm_transport::Session;
use odgm_transport::zenoh::ZenohSession;

use crate::arguments::BenchEvents;
use crate::cluster::Cluster;
use crate::load::Load;
use crate::target::{Operation, Shape};

/// Number of objects that the changes cycle through.
pub(super) const OBJECTS: usize = 10_000;
/// Number of writer sessions.
pub(super) const SESSIONS: usize = 8;

/// The system under test.
pub(super) struct Bench<'a> {
    pub(super) root: &'a str,
    pub(super) options: &'a BenchEvents,
    pub(super) nodes: Cluster,
    pub(super) echo_servers: Cluster,
}

impl Bench<'_> {
    /// Returns the objects, value size and session count of the puts.
    pub(super) fn shape(&self) -> Shape {
        let sessions = SESSIONS.min(self.options.clients);
        Shape { sessions, objects: OBJECTS, size: self.options.size }
    }
}

/// Returns a closed-loop put load: each client writes as soon as its previous put is acknowledged.
pub(super) fn puts(bench: &Bench<'_>, duration: Duration) -> Load {
    Load { operation: Operation::Put, clients: bench.options.clients, rate: None, duration }
}

/// Closes the session gracefully, waiting at most one second.
pub(super) async fn close(session: Arc<ZenohSession>) {
    let closing = tokio::task::spawn_blocking(move || session.close());
    let _ = tokio::time::timeout(Duration::from_secs(1), closing).await;
}
