//! Ensures that only one process runs with a given node id. Two processes on copies of one data directory
//! would vote twice.
//!
//! Every process announces its start, first in phase `asks`, then in phase `runs`. Two processes on copies of
//! one directory need not be connected to each other, so every process also reports the starts that it sees.
//!
//! A start is refused if another process with the same node id is running and does not disappear within the
//! time that a killed process would. If two processes are both in phase `asks`, the later one waits for the
//! earlier one. Anyone on the network can announce a start, so only starts with a valid proof count
//! ([`witness`]).
//!
//! ```text
//! @odgm/{cluster}/start/{node}/{asks|runs}/{epoch}   announced by a process; an epoch grows with time
//! @odgm/{cluster}/starts/{epoch}?node={node}         asked: a line "{asks|runs} {epoch}" for each start
//! ```

mod starts;
mod witness;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::secrets::Secrets;
use odgm_transport::session::{Call, Declaration, LivenessHandler, Query, QueryHandler};
use odgm_transport::{KeyExpr, Session};

use self::starts::{Phase, Seen, Start, hex, parse_key, parse_line, starts_of};
use self::witness::{Witness, key, respond};

/// An announcement that lasts this long is not from a recently killed process, whose announcement expires
/// with its session lease after two seconds.
const STALE_START_TIMEOUT: Duration = Duration::from_secs(5);
/// A start without a valid proof is ignored after this time.
const PROOF_TIMEOUT: Duration = Duration::from_secs(10);
/// A running process stops only after it has seen the duplicate for this long.
const DUPLICATE_CONFIRMED: Duration = Duration::from_secs(15);
/// Timeout for replies from peers.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Poll interval in phase `asks`.
const ASKS_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval in phase `runs`.
const RUNS_INTERVAL: Duration = Duration::from_secs(2);

const NO_PROOF: &str = "ignoring an unproven claim on the cluster network that another process runs as this node; check who can \
 reach cluster.listen, and that all nodes have the same cluster.secret_file";

/// Watches for other starts of this node.
#[derive(Debug)]
pub(crate) struct Presence {
    session: Arc<dyn Session>,
    root: String,
    node: NodeId,
    epoch: u64,
    seen: Seen,
    witness: Arc<Witness>,
    own: Option<Box<dyn Declaration>>,
    _declared: [Box<dyn Declaration>; 2],
}

impl Presence {
    /// Watches the starts of other processes and answers queries about them. Announces nothing yet.
    pub(crate) fn open(
        session: &Arc<dyn Session>,
        cluster: &str,
        node: NodeId,
        epoch: u64,
        secrets: Secrets,
    ) -> anyhow::Result<Self> {
        let root = format!("@odgm/{cluster}");
        let seen = Seen::default();
        let watching = seen.clone();
        let handler: LivenessHandler = Arc::new(move |key, alive| {
            let Some(start) = parse_key(key.as_str()) else { return };
            let mut seen = watching.lock().unpoisoned();
            if alive {
                seen.insert(start);
            } else {
                seen.remove(&start);
            }
        });
        let witness = Arc::new(Witness {
            session: Arc::downgrade(session),
            root: root.clone(),
            node,
            epoch,
            phase: Mutex::default(),
            secrets,
            seen: seen.clone(),
            runtime: tokio::runtime::Handle::try_current()?,
            forwarding: Witness::forwarding_permits(),
        });
        let telling = witness.clone();
        let answer_key = key(&format!("{root}/starts/{epoch:x}"))?;
        let own_key = answer_key.clone();
        let teller: QueryHandler =
            Arc::new(move |query| match query.parameters.strip_prefix("node=").map(hex) {
                Some(Some(node)) => tell(&telling.seen, node, &own_key, query),
                Some(None) => {}
                None => telling.answer(&own_key, query),
            });
        let declared = [
            session.watch(&key(&format!("{root}/start/*/*/*"))?, handler)?,
            session.serve(&answer_key, false, teller)?,
        ];
        Ok(Presence {
            session: session.clone(),
            root,
            node,
            epoch,
            seen,
            witness,
            own: None,
            _declared: declared,
        })
    }

    /// Waits until no other process runs with this node id, then announces that this process is running.
    /// Listens for at least `listen`.
    ///
    /// # Errors
    /// Fails if another process keeps running with this node id.
    pub(crate) async fn admit(&mut self, listen: Duration) -> anyhow::Result<()> {
        self.announce(Phase::Asks)?;
        let begun = Instant::now();
        let mut met: Option<Instant> = None;
        let is_conflicting = |other: &Start| other.phase == Phase::Runs || other.epoch < self.epoch;
        loop {
            let others = self.others().await;
            if !others.iter().any(is_conflicting) {
                if begun.elapsed() >= listen {
                    break;
                }
                met = None;
            } else if met.get_or_insert_with(Instant::now).elapsed() >= STALE_START_TIMEOUT {
                if let Some(other) = self.witness.proven().await.into_iter().find(is_conflicting) {
                    anyhow::bail!(
                        "another process runs as this node (start {:x}): this data directory is a copy; \
                         start with an empty directory and use `odgm node replace`",
                        other.epoch
                    );
                }
                if met.is_some_and(|met| met.elapsed() >= PROOF_TIMEOUT) {
                    tracing::warn!("{NO_PROOF}");
                    break;
                }
            }
            tokio::time::sleep(ASKS_INTERVAL).await;
        }
        self.announce(Phase::Runs)
    }

    /// Completes when it detects an earlier process with this node id that was not visible when this process
    /// started.
    pub(crate) async fn duplicate_found(&mut self) {
        let mut met: Option<Instant> = None;
        let mut has_warned = false;
        loop {
            let others = self.others().await;
            let runs = |other: &Start| other.phase == Phase::Runs && other.epoch < self.epoch;
            if !others.iter().any(runs) {
                met = None;
            } else if met.get_or_insert_with(Instant::now).elapsed() >= DUPLICATE_CONFIRMED {
                if self.witness.proven().await.iter().any(runs) {
                    return;
                }
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("{NO_PROOF}");
                }
            }
            tokio::time::sleep(RUNS_INTERVAL).await;
        }
    }

    /// Replaces the announcement. The new one is declared before the old one is withdrawn.
    fn announce(&mut self, phase: Phase) -> anyhow::Result<()> {
        let key = key(&format!("{}/start/{:x}/{}/{:x}", self.root, self.node.0, phase.name(), self.epoch))?;
        self.own = Some(self.session.announce(&key)?);
        *self.witness.phase.lock().unpoisoned() = Some(phase);
        Ok(())
    }

    /// Returns the other starts with this node id that this process or its peers see.
    async fn others(&self) -> BTreeSet<Start> {
        let mut found = starts_of(&self.seen, self.node.0);
        if let Ok(all) = key(&format!("{}/starts/*", self.root)) {
            let mut call = Call::new(all, ASK_TIMEOUT);
            call.all = true;
            call.parameters = format!("node={:x}", self.node.0);
            let session = self.session.clone();
            // The call may block on a link.
            if let Ok(Ok(mut replies)) = tokio::task::spawn_blocking(move || session.call(call)).await {
                while let Some(reply) = replies.next().await {
                    let lines = reply.ok().and_then(|sample| sample.payload).unwrap_or_default();
                    found.extend(String::from_utf8_lossy(&lines).lines().filter_map(parse_line));
                }
            }
        }
        found.retain(|start| start.epoch != self.epoch);
        found
    }
}

fn tell(seen: &Seen, node: u64, own: &KeyExpr<'static>, query: Query) {
    let mut lines = String::new();
    for start in starts_of(seen, node) {
        let _ = writeln!(lines, "{} {:x}", start.phase.name(), start.epoch);
    }
    respond(query, own, lines);
}
