//! Starts the zenoh runtime with the relay's endpoints, and diagnoses why a client fails to open a session.

use std::sync::Arc;
use std::time::{Duration, Instant};

use zenoh::internal::runtime::{DynamicRuntime, Runtime, RuntimeBuilder, ZRuntime};

use super::announcer;
use super::error::session_error;
use super::workarounds::dialing::{Discovery, is_dialed_by_zenoh};
use super::workarounds::links::{TransportGuard, number};
use super::workarounds::pruning;
use super::workarounds::scouting::answer_scouts;
use crate::endpoint::LOCAL_PROTOCOL;
use crate::options::{Mode, SessionOptions};
use crate::redact::{strip_source_locations, without_private_keys};
use crate::relay::protection::Protection;
use crate::relay::{LocalSocket, Route, SocketDirectory, Tunnels, single_stream};
use crate::{Error, Result};

/// Delay before a client that reached no node retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for diagnosing why a plain TCP endpoint failed to open a session.
const DIAGNOSIS: Duration = Duration::from_secs(1);

/// A started runtime that is listening and dialing.
pub(super) struct Started {
    pub(super) runtime: Runtime,
    pub(super) session: zenoh::Session,
    pub(super) tunnels: Tunnels,
    /// The socket through which a gateway reaches the runtime, if any endpoint goes through the relay.
    pub(super) socket: Option<Arc<LocalSocket>>,
    pub(super) discovery: Discovery,
}

/// Like `zenoh::open`, with `links` as an event handler. A client tries its endpoints in order until its
/// timeout expires or an endpoint refuses it.
pub(super) async fn start(
    options: &SessionOptions,
    links: Arc<TransportGuard>,
    protection: Option<Arc<Protection>>,
) -> Result<Started> {
    let nodes = links.clone();
    let is_node = Box::new(move |id| nodes.leader_has(number(&id)) == Some(true));
    let tunnels = Tunnels::new(options, protection.clone(), is_node)?;
    let own =
        options.unrelayed_listeners(protection.as_ref().is_some_and(|protection| protection.relays_tcp));
    let directory = (options.has_gateway() || protection.is_some()).then(SocketDirectory::create).transpose();
    let directory =
        directory.map_err(|error| Error::Session(format!("failed to create a local socket: {error}")))?;
    // Bound before the start returns, even if other listeners retry in the background.
    let local = directory
        .iter()
        .map(|directory| format!("{LOCAL_PROTOCOL}/{}#exit_on_failure=true", directory.path()));
    let listen = local.chain(own.into_iter().map(|endpoint| single_stream(endpoint))).collect();
    let connect = options.others().map(|endpoint| tunnels.endpoint(endpoint)).collect::<Result<_>>()?;
    let mut config = options.to_zenoh_at(listen, connect)?;
    let listed = options.others().filter(|endpoint| is_dialed_by_zenoh(&tunnels, endpoint));
    let listed: serde_json::Value =
        listed.map(|endpoint| tunnels.endpoint(endpoint)).collect::<Result<_>>()?;
    config.insert_json5("connect/endpoints", &listed.to_string()).map_err(session_error)?;
    let scouts = options.settings().flag("scouting/multicast/enabled") == Some(true);
    let scouting = protection.clone().filter(|_| scouts);
    let mut discovery = Discovery::new(options);
    if scouting.is_some() {
        discovery.scout(config.clone()).map_err(session_error)?;
        config.insert_json5("scouting/multicast/enabled", "false").map_err(session_error)?;
    }
    let gossiping = protection.clone().filter(|protection| protection.hears_all_gossip);
    if gossiping.is_some() {
        config.insert_json5("scouting/gossip/autoconnect", "[]").map_err(session_error)?;
    }

    let mut runtime = RuntimeBuilder::new(config).build().await.map_err(session_error)?;
    let shared = DynamicRuntime::from(runtime.clone());
    links.attach(&runtime);
    if let Some(protection) = protection.clone() {
        links.protection.get_or_init(|| protection.clone());
        announcer::attach(&runtime, &links, protection);
    }
    shared.new_handler(links.clone());
    // Create the session first, so that it exists when the runtime starts to listen and dial.
    let session = zenoh::session::init(shared).await.map_err(session_error)?;
    let starting = async {
        if protection.is_some() || options.dials_client_ports() {
            pruning::start(&runtime, &session, links, protection.as_ref()).map_err(session_error)?;
        }
        if let Some(protection) = gossiping {
            discovery.hear_gossip(&session, protection).map_err(session_error)?;
        }
        if let Some(protection) = scouting {
            answer_scouts(&runtime, options, protection).await.map_err(session_error)?;
        }
        run(&mut runtime, options, &tunnels).await
    };
    if let Err(error) = starting.await {
        tunnels.stop_dialing();
        // Releases the ports that were bound before the failure.
        let _ = session.close().await;
        let _ = runtime.close().await;
        return Err(error);
    }
    let socket = directory.map(|directory| Arc::new(directory.into_socket()));
    Ok(Started { runtime, session, tunnels, socket, discovery })
}

async fn run(runtime: &mut Runtime, options: &SessionOptions, tunnels: &Tunnels) -> Result<()> {
    let Some(timeout) = options.connect_timeout.filter(|_| options.mode == Mode::Client) else {
        return with_idle_reactor(runtime.start()).await.map_err(session_error);
    };
    let begun = Instant::now();
    while let Err(error) = with_idle_reactor(runtime.start()).await {
        if tunnels.refusal().is_none() && begun.elapsed() < timeout {
            let _ = tokio::time::timeout(DIAGNOSIS, dial_through_tunnels(options, tunnels)).await;
        }
        if let Some(refusal) = tunnels.refusal() {
            return Err(refusal);
        }
        if begun.elapsed() >= timeout {
            return Err(unreachable(options, tunnels, &error));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Registers the sockets with a reactor whose threads send nothing, as `zenoh::open` does. The caller's reactor stops
/// while all its workers wait to send large messages, which would then never be sent.
pub(super) async fn with_idle_reactor<T>(opening: impl Future<Output = T>) -> T {
    let mut opening = Box::pin(opening);
    std::future::poll_fn(|context| {
        let _reactor = ZRuntime::Application.enter();
        opening.as_mut().poll(context)
    })
    .await
}

/// Dials plain TCP endpoints once more through a tunnel, which can see why a connection fails. zenoh does not
/// report the reason.
async fn dial_through_tunnels(options: &SessionOptions, tunnels: &Tunnels) -> Option<()> {
    let plain = options
        .others()
        .filter(|endpoint| endpoint.starts_with("tcp/"))
        .filter_map(|endpoint| Route::parse(endpoint));
    let connect: Vec<String> = plain.filter_map(|route| tunnels.open(route).ok()).collect();
    if connect.is_empty() {
        return None;
    }
    let mut options = options.clone();
    options.config.remove("id");
    let session = zenoh::open(options.to_zenoh_at(Vec::new(), connect).ok()?).await.ok()?;
    session.close().await.ok()
}

/// Builds an error that names the configured endpoints; zenoh's message names the tunnels instead.
fn unreachable(options: &SessionOptions, tunnels: &Tunnels, error: &zenoh::Error) -> Error {
    let describe = |endpoint: &String| match tunnels.failure(endpoint) {
        Some(cause) => format!("{endpoint} ({cause})"),
        None => without_private_keys(endpoint),
    };
    let endpoints: Vec<String> = options.others().map(describe).collect();
    match endpoints.is_empty() {
        true => Error::Session(strip_source_locations(error)),
        false => Error::Session(format!("Unable to connect to any of [{}].", endpoints.join(", "))),
    }
}
