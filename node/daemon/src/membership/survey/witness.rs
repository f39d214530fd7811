//! Verifies which starts of a node are genuine, since anyone who can reach the cluster port can announce one.
//! A process answers a nonce with a proof derived from the cluster secret. Processes connected to both sides
//! forward the request.
//!
//! ```text
//! @odgm/{cluster}/starts/*?prove={node};nonce={text}   asked: a line "{asks|runs} {epoch} {proof}" for each start
//!                        ?own={node};nonce={text}      the same, but not passed on
//! ```

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::secrets::Secrets;
use odgm_transport::session::{Query, Sample};
use odgm_transport::{KeyExpr, Session, proof};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::query::ask_all;
use super::starts::{Phase, Seen, Start, hex, parse_line, starts_of};

/// Timeout of a proof request.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a forwarded proof request. Shorter, so that the reply still arrives in time.
const FORWARDED_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of concurrently forwarded requests. Further requests are not forwarded.
const MAX_FORWARDED: usize = 8;

/// Sends and answers proof requests.
#[derive(Debug)]
pub(super) struct Witness {
    pub(super) session: Weak<dyn Session>,
    pub(super) root: String,
    pub(super) node: NodeId,
    pub(super) epoch: u64,
    /// `None` until this process has announced itself.
    pub(super) phase: Mutex<Option<Phase>>,
    pub(super) secrets: Secrets,
    pub(super) seen: Seen,
    pub(super) runtime: Handle,
    pub(super) forwarding: Arc<Semaphore>,
}

impl Witness {
    pub(super) fn forwarding_permits() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(MAX_FORWARDED))
    }

    /// Returns the other starts with this node id that have a valid proof.
    pub(super) async fn proven(&self) -> BTreeSet<Start> {
        let nonce = Uuid::new_v4().simple().to_string();
        let lines = self.ask(&format!("prove={:x};nonce={nonce}", self.node.0), PROOF_TIMEOUT).await;
        let proven = lines.lines().filter_map(|line| self.check(line, &nonce));
        proven.filter(|start| start.epoch != self.epoch).collect()
    }

    /// Answers a proof request. Runs on the session's receive thread, so it must not block.
    pub(super) fn answer(self: &Arc<Self>, own_key: &KeyExpr<'static>, query: Query) {
        let Some((how, rest)) = query.parameters.split_once('=') else { return };
        let Some((node, nonce)) = rest.split_once(";nonce=") else { return };
        let (Some(node), nonce) = (hex(node), nonce.to_owned()) else { return };
        let mut lines = if node == self.node.0 { self.line(&nonce) } else { String::new() };
        // If only one start is known, it is the requester's own.
        let passes_on = how == "prove" && starts_of(&self.seen, node).len() > 1;
        let permit = self.forwarding.clone().try_acquire_owned().ok().filter(|_| passes_on);
        let Some(permit) = permit else { return respond(query, own_key, lines) };
        let (this, own_key) = (self.clone(), own_key.clone());
        self.runtime.spawn(async move {
            lines.push_str(&this.ask(&format!("own={node:x};nonce={nonce}"), FORWARDED_TIMEOUT).await);
            respond(query, &own_key, lines);
            drop(permit);
        });
    }

    fn line(&self, nonce: &str) -> String {
        let phase = *self.phase.lock().unpoisoned();
        let Some(phase) = phase else { return String::new() };
        let start = format!("{} {:x}", phase.name(), self.epoch);
        let proof = proof::prove(&self.secrets, statement(self.node, &start, nonce).as_bytes());
        format!("{start} {}\n", BASE64.encode(proof))
    }

    fn check(&self, line: &str, nonce: &str) -> Option<Start> {
        let (start, proof) = line.rsplit_once(' ')?;
        let proof = BASE64.decode(proof).ok()?;
        let statement = statement(self.node, start, nonce);
        let is_true = proof::is_proof(&self.secrets, statement.as_bytes(), &proof);
        is_true.then(|| parse_line(start)).flatten()
    }

    /// Queries all connected processes and returns the lines of their replies.
    pub(super) async fn ask(&self, parameters: &str, timeout: Duration) -> String {
        let Some(session) = self.session.upgrade() else { return String::new() };
        let replies = ask_all(session, &format!("{}/starts/*?{parameters}", self.root), timeout).await;
        let payloads = replies.iter().flat_map(|reply| &reply.payload);
        payloads.map(|lines| String::from_utf8_lossy(lines)).collect()
    }
}

fn statement(node: NodeId, start: &str, nonce: &str) -> String {
    format!("start {:x} {start} {nonce}", node.0)
}

/// Replies with `lines`. If there are none, the query finishes without a reply.
pub(super) fn respond(query: Query, own_key: &KeyExpr<'static>, lines: String) {
    if lines.is_empty() {
        return;
    }
    query.respond(Ok(Sample {
        key: own_key.clone(),
        payload: Some(lines.into()),
        encoding: String::new(),
        attachment: None,
        timestamp: None,
    }));
}
