//! Removes the empty branches that a closed connection leaves in zenoh's key tree. Each would slow every later
//! declaration.
//!
//! Upstream cause: `send_close` (zenoh, net/routing/dispatcher/face.rs) cleans all mapped keys before it drops any. A parent
//! of two of them is then still referenced, and is never examined again. Undeclaring its own id examines it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zenoh::internal::runtime::{DynamicRuntime, Runtime, ZRuntime};
use zenoh::{Session, Wait};
use zenoh_protocol::core::ZenohIdProto;

use super::links::TransportGuard;
use crate::canonize;
use crate::relay::protection::branches::{self, BRANCHES_KEY};
use crate::relay::protection::{Leftovers, Protection};

/// The time in which zenoh removes the routes of a connection that the relay has closed.
const DELAY: Duration = Duration::from_secs(2);
/// How long another node may take to connect again.
const RETURN_TIME: Duration = Duration::from_secs(30);

/// Prunes until the runtime closes. Without a protection, only other nodes name branches.
pub(crate) fn start(
    runtime: &Runtime,
    session: &Session,
    links: Arc<TransportGuard>,
    protection: Option<&Arc<Protection>>,
) -> zenoh::Result<()> {
    let sender =
        protection.map_or_else(|| broadcast::Sender::new(Leftovers::QUEUED), |it| it.leftovers.clone());
    let mut queued = sender.subscribe();
    let named = session.declare_subscriber(BRANCHES_KEY).callback(move |sample| {
        let branches = branches::parse(&sample.payload().try_to_string().unwrap_or_default()).collect();
        drop(sender.send(Leftovers { since: Instant::now(), branches, node: None }));
    });
    named.background().wait()?;
    let (closed, runtime) = (runtime.get_cancellation_token(), DynamicRuntime::from(runtime.clone()));
    ZRuntime::Net.spawn(closed.run_until_cancelled_owned(async move {
        // The ids of a session wrap around, and would then replace those that are in use.
        let mut own: Option<Session> = None;
        loop {
            let Leftovers { since, branches, node } = match queued.recv().await {
                Ok(leftovers) => leftovers,
                Err(broadcast::error::RecvError::Lagged(_)) => continue,
                Err(broadcast::error::RecvError::Closed) => return,
            };
            sleep_until(since + DELAY).await;
            if let Some(node) = node {
                tokio::spawn(timeout(RETURN_TIME, tell(links.clone(), node, branches.clone())));
            }
            let runtime = runtime.clone();
            let pruning = tokio::task::spawn_blocking(move || {
                own.or_else(|| zenoh::session::init(runtime).wait().ok()).inspect(|own| prune(own, &branches))
            });
            own = pruning.await.ok().flatten();
        }
    }));
    Ok(())
}

/// Sends branches to a node once it is connected. No access rule applies on this way.
async fn tell(links: Arc<TransportGuard>, node: ZenohIdProto, branches: Arc<[String]>) {
    let transport = loop {
        match links.transports().into_iter().find(|(_, it)| it.get_zid().is_ok_and(|id| id == node)) {
            Some((_, transport)) => break transport,
            None => sleep(DELAY).await,
        }
    };
    // An error means that the transport has closed again.
    let send = move || branches::messages(&branches).for_each(|mut it| drop(transport.schedule(it.as_mut())));
    tokio::task::spawn_blocking(send);
}

/// Sends nothing: an id belongs to one connection.
fn prune(session: &Session, branches: &[String]) {
    for branch in branches.iter().filter_map(|it| canonize(it.clone()).ok()) {
        if let Err(error) = session.declare_keyexpr(branch).wait().and_then(|it| session.undeclare(it).wait())
        {
            tracing::debug!(%error, "failed to prune a branch of the key tree");
        }
    }
}
