//! A Raft replica's side of a check: pins its view and computes the digest at the position chosen by the
//! coordinator. The views are released when the coordinator finishes or stops polling.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::Error;
use odgm_shard_server::replication::raft::Pin;
use odgm_shard_server::state::Position;
use odgm_shard_server::state::digest::{DIGEST_VERSION, Digester};
use tokio::sync::watch;
use uuid::Uuid;

use super::replica::LocalReplica;
use super::state::Session;
use crate::consistency::state::Consistency;
use crate::peers::check::{CheckReply, Pace};

/// Maximum number of concurrent checks on a node.
const MAX_SESSIONS: usize = 256;
/// A session expires if its coordinator has not polled for this long.
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a replica to apply the marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request waits for the digest before the reply is `Pending`.
const REPLY_WAIT: Duration = Duration::from_millis(500);
/// Ratio of pause time to work time for each step of a background digest.
const PAUSE_FACTOR: u32 = 9;

/// Starts a session. A repeated request returns the same position.
pub(super) async fn pin(
    checks: &Arc<Consistency>,
    local: LocalReplica,
    check: Uuid,
    (replica, version): (ReplicaId, u32),
) -> Result<CheckReply, String> {
    if version != DIGEST_VERSION {
        return Err("the node runs a version with a different digest format".to_owned());
    }
    if local.raft.replica() != replica {
        return Err("the node runs a different replica of the shard".to_owned());
    }
    if local.raft.is_quarantined() {
        return Ok(CheckReply::Quarantined);
    }
    let raft = local.raft.clone();
    let pin = blocking(move || raft.pin()).await.map_err(|error| error.to_string())?;
    let position = pin.position().ok_or("the replica has no data yet")?;

    let mut sessions = checks.sessions();
    if let Some(session) = sessions.get(&check) {
        return Ok(CheckReply::Position(session.position));
    }
    if sessions.len() >= MAX_SESSIONS {
        return Err("too many checks are in progress on the node".to_owned());
    }
    let ((wanted, asked), (answer, reply)) = (watch::channel(None), watch::channel(CheckReply::Pending));
    sessions.insert(check, Session { position, wanted, reply });
    let checks = checks.clone();
    tokio::spawn(async move {
        local.stop.run_until_cancelled(run(&local, pin, asked, &answer)).await;
        checks.sessions().remove(&check);
    });
    Ok(CheckReply::Position(position))
}

/// Starts the digest computation if necessary, and waits briefly for the result.
pub(super) async fn poll(
    checks: &Consistency,
    check: Uuid,
    position: Position,
    pace: Pace,
) -> Result<CheckReply, String> {
    let mut reply = {
        let sessions = checks.sessions();
        let session = sessions.get(&check).ok_or("the replica restarted during the check")?;
        session.wanted.send_replace(Some((position, pace)));
        session.reply.clone()
    };
    let _ = tokio::time::timeout(REPLY_WAIT, reply.wait_for(|reply| *reply != CheckReply::Pending)).await;
    Ok(reply.borrow().clone())
}

/// Computes the digest on request, and returns when the session ends.
async fn run(
    local: &LocalReplica,
    pin: Arc<Pin>,
    mut asked: watch::Receiver<Option<(Position, Pace)>>,
    answer: &watch::Sender<CheckReply>,
) {
    let mut polled = asked.clone();
    let ended =
        async { while let Ok(Ok(())) = tokio::time::timeout(SESSION_TIMEOUT, polled.changed()).await {} };
    let computing = async {
        let wanted = asked.wait_for(Option::is_some).await.ok().and_then(|wanted| *wanted);
        if let Some((position, pace)) = wanted {
            answer.send_replace(digest(local, pin, position, pace).await);
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = ended => {}
        () = computing => {}
    }
}

async fn digest(local: &LocalReplica, pin: Arc<Pin>, position: Position, pace: Pace) -> CheckReply {
    let is_pinned = pin.position() == Some(position);
    if !is_pinned && local.raft.wait_applied(position.index, MARKER_TIMEOUT).await.is_err() {
        let applied = local.raft.applied().map_or(0, |applied| applied.index);
        return CheckReply::Refused(format!(
            "the replica is behind: at entry {applied} of {}",
            position.index
        ));
    }
    let Some(view) = pin.take(position) else {
        let index = position.index;
        return CheckReply::Refused(format!(
            "the replica skipped entry {index}, as when it installs a snapshot"
        ));
    };
    drop(pin);
    let computed = async {
        let mut digester = blocking(move || Digester::new(view)).await?;
        loop {
            let begun = Instant::now();
            let digest;
            (digest, digester) = blocking(move || Ok((digester.step()?, digester))).await?;
            if let Some(digest) = digest {
                return Ok(CheckReply::Digest {
                    digest: format!("{digest:032x}"),
                    revision: digester.revision(),
                });
            }
            if pace == Pace::Background {
                tokio::time::sleep(begun.elapsed() * PAUSE_FACTOR).await;
            }
        }
    };
    computed.await.unwrap_or_else(|error| match error {
        Error::Internal(_) | Error::Storage(odgm_storage::Error::Corrupt { .. }) => {
            CheckReply::Damaged(error.to_string())
        }
        other => CheckReply::Refused(other.to_string()),
    })
}

/// A failed task does not imply damaged data, so its error is not [`Error::Internal`].
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> odgm_shard_server::Result<T> + Send + 'static,
) -> odgm_shard_server::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Unavailable(error.to_string()))?
}
