//! Ensures that only one process runs with a given node id. Two processes on copies of one data directory
//! would vote twice.
//!
//! Every process announces its start, first in phase `asks`, then in phase `runs`. Two processes on copies of
//! one directory need not be connected to each other, so every process also reports the starts that it sees.
//!
//! A start is refused if another process with the same node id is running and does not disappear within the
//! time that a killed process would. If two processes are both in phase `asks`, the later one waits for the
//! earlier one. Anyone on the network can announce a start, so only starts with a valid proof count
//! ([`Witness`]).
//!
//! ```text
//! @odgm/{cluster}/start/{node}/{asks|runs}/{epoch}   announced by a process; an epoch grows with time
//! @odgm/{cluster}/starts/{epoch}?node={node}         asked: a line "{asks|runs} {epoch}" for each start
//! ```

use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::secrets::Secrets;
use odgm_transport::session::{Declaration, LivenessHandler, Query, QueryHandler};
use odgm_transport::{KeyExpr, Session};

use super::query::key;
use super::starts::{Phase, Seen, Start, hex, parse_key, parse_line, starts_of};
use super::witness::{Witness, respond};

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
    /// Since when a conflicting start has been visible.
    suspected: Option<Instant>,
    has_warned: bool,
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
            suspected: None,
            has_warned: false,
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
        loop {
            if let Some(epoch) = self.duplicate(Phase::Asks).await {
                anyhow::bail!(
                    "another process runs as this node (start {epoch:x}): this data directory is a copy; \
                     start with an empty directory and use `odgm node replace`"
                );
            }
            if self.has_warned || self.suspected.is_none() && begun.elapsed() >= listen {
                break;
            }
            tokio::time::sleep(ASKS_INTERVAL).await;
        }
        self.suspected = None;
        self.announce(Phase::Runs)
    }

    /// Checks once, and returns the epoch of a process that this one, in `phase`, must yield to.
    pub(super) async fn duplicate(&mut self, phase: Phase) -> Option<u64> {
        let own = Start { phase, epoch: self.epoch };
        let reported = self.witness.ask(&format!("node={:x}", self.node.0), ASK_TIMEOUT).await;
        let mut starts = starts_of(&self.seen, self.node.0);
        starts.extend(reported.lines().filter_map(parse_line));
        let has_conflict = starts.iter().any(|other| own.yields_to(other));
        self.suspected = has_conflict.then(|| self.suspected.unwrap_or_else(Instant::now));
        let since = self.suspected?;
        if since.elapsed() < if phase == Phase::Asks { STALE_START_TIMEOUT } else { DUPLICATE_CONFIRMED } {
            return None;
        }
        let proven = self.witness.proven().await.into_iter().find(|other| own.yields_to(other));
        if proven.is_none()
            && since.elapsed() >= PROOF_TIMEOUT
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!("{NO_PROOF}");
        }
        proven.map(|other| other.epoch)
    }

    /// Replaces the announcement. The new one is declared before the old one is withdrawn.
    fn announce(&mut self, phase: Phase) -> anyhow::Result<()> {
        let key = key(&format!("{}/start/{:x}/{}/{:x}", self.root, self.node.0, phase.name(), self.epoch))?;
        self.own = Some(self.session.announce(&key)?);
        *self.witness.phase.lock().unpoisoned() = Some(phase);
        Ok(())
    }
}

fn tell(seen: &Seen, node: u64, own: &KeyExpr<'static>, query: Query) {
    let mut lines = String::new();
    for start in starts_of(seen, node) {
        let _ = writeln!(lines, "{} {:x}", start.phase.name(), start.epoch);
    }
    respond(query, own, lines);
}
