//! `odgm start`: loads the configuration and runs a node until it stops.

mod again;
mod edits;
mod hangups;
mod stop_requests;
mod systemd;
mod temporary;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use odgm_node_daemon::config::{Configuration, HttpSection, MemoryLimit, ReloadedAccess};
use odgm_node_daemon::http::{HttpServer, Settings, Tls, TokenFile, Views};
use odgm_node_daemon::node::{self, Node};
use odgm_node_daemon::process::telemetry::Metrics;

use futures_util::future::OptionFuture;
use tokio_util::sync::CancellationToken;

use self::again::Restart;
pub(super) use self::again::prepare_allocator;
use self::hangups::Hangups;
use self::stop_requests::StopRequests;
use self::temporary::Temporary;
use super::arguments::{Layers, Start};
use super::configuration;
use crate::output::{self, Failure, Format};

/// Runs a node until it is told to stop, or fails.
pub(super) async fn run(start: Start, format: Format) -> Result<u8, Failure> {
    let restart = Restart::prepare(&start.layers).map_err(Failure::Refused)?;
    let mut terminate = StopRequests::new(&start)?;
    let hangups = Hangups::new(&start)?;

    let loaded = restart.load(&start.layers).map_err(|errors| Failure::Refused(errors.to_string()))?;
    tracing::info!("{}", configuration::source(&start.layers));
    let unread = if start.temporary { Vec::new() } else { configuration::unread_files(&start.layers) };
    for warning in loaded.warnings.iter().chain(&unread) {
        tracing::warn!("{warning}");
    }
    let watchdog = systemd::Watchdog::start();
    let metrics = Metrics::install();
    let stop = CancellationToken::new();
    let upkeep = tokio::spawn(metrics.clone().upkeep(stop.clone()));
    let mut config = loaded.config;
    let temporary = start.temporary.then(|| Temporary::apply(&mut config, &start.layers)).transpose()?;
    let (name, http) = (config.node.name.clone(), config.http.listen.clone());
    let settings = http_settings(&config, &start.layers)?;
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    tracing::info!(node = name, version = env!("CARGO_PKG_VERSION"), "starting");
    log_memory(&config);

    // These only explain a failure, because zenoh can be configured to wait for a port.
    let remedies = config.unusable_ports();
    let failed = |error: String| Failure::Refused([&[error], &remedies[..]].concat().join("\n"));
    let first = config.clone();
    let node = tokio::select! {
        started = Node::start_with(config) => started.map_err(|error| failed(format!("{error:#}")))?,
        () = terminate.next() => return Ok(output::DONE),
    };
    watchdog.watch(Some(&node));
    let code = match HttpServer::start_for(&node, Views::of(&node, metrics), settings).await {
        Ok(server) => {
            let console = format!("{scheme}://{}", reachable(server.address()));
            tracing::info!(http = %server.address(), "started; the console is at {console}/");
            let greeting = temporary.as_ref().map(|_| temporary::greeting(&first, &console, format));
            let code = serve(&node, (start.layers, first), greeting, &mut terminate, hangups).await;
            server.stop().await;
            code
        }
        Err(error) => {
            failed(format!("http.listen {http:?}: {error}")).report(Format::Text);
            output::REFUSED
        }
    };
    watchdog.watch(None);
    let needs_restart = code != output::DONE && temporary.is_none() && node.needs_restart();
    let is_forced = tokio::select! {
        () = node.stop_before_exit() => false,
        () = terminate.second_signal() => true,
    };
    tracing::info!(node = name, impatient = is_forced, "stopped");
    stop.cancel();
    // The task only waits for the cancellation token.
    let _ = upkeep.await;
    if needs_restart && terminate.allows_restart() {
        return Err(Failure::Refused(format!("failed to restart: {}", restart.run())));
    }
    Ok(code)
}

/// Logs the memory budgets, unless they are the defaults.
fn log_memory(config: &Configuration) {
    let budgets = |config: &Configuration| {
        let storage = &config.storage;
        [
            storage.data.write_buffer_bytes,
            storage.data.cache_bytes,
            storage.log.cache_bytes,
            config.limits.inflight_bytes,
        ]
    };
    if budgets(config) != budgets(&Configuration::default()) {
        let [write_buffer, data_cache, log_cache, inflight] = budgets(config);
        let limit =
            MemoryLimit::of_this_process().map_or_else(|| "unknown".to_owned(), |limit| limit.to_string());
        tracing::info!(limit, %write_buffer, %data_cache, %log_cache, %inflight, "memory");
    }
}

fn http_settings(config: &Configuration, layers: &Layers) -> Result<Settings, Failure> {
    let data = config.data_access(layers.config.is_some());
    let tls = Tls::read(&config.http).map_err(Failure::Refused)?;
    Ok(Settings { data, token: read_token(&config.http)?, tls })
}

/// Replaces the address of all interfaces by one that a browser on this machine can open.
fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    address
}

fn read_token(http: &HttpSection) -> Result<Option<TokenFile>, Failure> {
    let path = &http.token_file;
    let open = || TokenFile::open(path).map(|token| token.trusting_localhost(http.trust_localhost));
    let token = (!path.is_empty()).then(open).transpose();
    token.map_err(|error| Failure::Refused(format!("http.token_file {path}: {error}")))
}

/// Waits for a request to stop or a failure; returns the exit code. Prints `greeting` once the node is ready.
async fn serve(
    node: &Node,
    (layers, first): (Layers, Configuration),
    greeting: Option<String>,
    terminate: &mut StopRequests,
    hangups: Hangups,
) -> u8 {
    // A temporary node changes its collections after they are read.
    let edits =
        OptionFuture::from(greeting.is_none().then(|| edits::follow(node, layers.clone(), first.clone())));
    let ready = async {
        if node.ready().await.is_ok() {
            tracing::info!("ready");
            if let Some(Err(error)) = greeting.map(output::line) {
                tracing::warn!(%error, "failed to print the endpoint");
            }
        }
    };
    let is_file = layers.config.as_ref().is_some_and(|file| file.is_file());
    let access = node.reload_access(Arc::new(move || match &layers.config {
        // A pipe can be read only once.
        Some(_) if !is_file => ReloadedAccess::valid(first.clone()),
        file => {
            Configuration::reload_access(file.as_deref(), &configuration::environment(), &layers.settings)
        }
    }));
    let running = async {
        tokio::join!(ready, access, edits, systemd::report_readiness(node));
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = terminate.next() => output::DONE,
        () = hangups.follow(node) => output::DONE,
        failure = node.failed() => {
            let code = if matches!(failure, node::Failure::Storage(_)) { output::STORAGE } else { output::REFUSED };
            Failure::Refused(failure.to_string()).report(Format::Text);
            code
        }
        () = running => output::DONE,
    }
}
