//! `odgm start`: loads the configuration and runs a node until it stops.

mod allocator;
mod edits;
mod hangups;
mod source;
mod stop_requests;
mod systemd;
mod temporary;

use std::net::{Ipv4Addr, SocketAddr};

use odgm_node_daemon::config::{Configuration, HttpSection, MemoryLimit};
use odgm_node_daemon::http::{HttpServer, Settings, Tls, TokenFile, Views};
use odgm_node_daemon::node::{self, Node, Restart};
use odgm_node_daemon::process::telemetry::Metrics;

use tokio_util::sync::CancellationToken;

pub(super) use self::allocator::prepare_allocator;
use self::hangups::Hangups;
use self::source::Source;
use self::stop_requests::StopRequests;
use self::systemd::Watchdog;
use self::temporary::Temporary;
use super::arguments::{Layers, Start};
use crate::output::{self, Failure, Format};

/// What outlives the restarts of the node.
struct Process {
    start: Start,
    format: Format,
    requests: StopRequests,
    hangups: Hangups,
    source: Source,
    http: Settings,
    watchdog: Watchdog,
    metrics: Metrics,
}

enum Ending {
    Exit(u8),
    Restart(Box<Restart>),
}

/// Runs a node until it is told to stop, or fails.
pub(super) async fn run(start: Start, format: Format) -> Result<u8, Failure> {
    let mut requests = StopRequests::new(&start)?;
    let hangups = Hangups::new(&start)?;
    let Some(mut config) = source::read(&start, &mut requests).await? else { return Ok(output::DONE) };

    let (watchdog, metrics, stop) = (Watchdog::start(), Metrics::install(), CancellationToken::new());
    tokio::spawn(metrics.clone().upkeep(stop.clone()));
    let _upkeep = stop.drop_guard();
    let _temporary = start.temporary.then(|| Temporary::apply(&mut config, &start.layers)).transpose()?;
    let (source, http) = (Source::new(&start, config.clone()), http_settings(&config, &start.layers)?);
    let mut process = Process { start, format, requests, hangups, source, http, watchdog, metrics };
    let mut ending = process.run_node(config.clone(), Node::start_with(config)).await?;
    loop {
        let restart = match ending {
            Ending::Exit(code) => return Ok(code),
            Ending::Restart(restart) => restart,
        };
        tracing::info!("restarting");
        tokio::select! {
            biased;
            () = process.requests.next() => return Ok(output::DONE),
            released = restart.released() => {
                released.map_err(|error| Failure::Refused(format!("failed to restart: {error}")))?;
            }
        }
        process.metrics.reset();
        ending = process.run_node(restart.configuration().clone(), Node::start_again(*restart)).await?;
    }
}

impl Process {
    /// Starts a node, and stops it after a request or a failure.
    async fn run_node(
        &mut self,
        config: Configuration,
        starting: impl Future<Output = anyhow::Result<Node>>,
    ) -> Result<Ending, Failure> {
        let (name, http) = (config.node.name.clone(), config.http.listen.clone());
        let settings = self.http.clone();
        let scheme = if settings.tls.is_some() { "https" } else { "http" };
        tracing::info!(node = name, version = env!("CARGO_PKG_VERSION"), "starting");
        log_memory(&config);

        // These only explain a failure, because zenoh can be configured to wait for a port.
        let remedies = config.unusable_ports();
        let failed = |error: String| Failure::Refused([&[error], &remedies[..]].concat().join("\n"));
        let node = tokio::select! {
            started = starting => started.map_err(|error| failed(format!("{error:#}")))?,
            () = self.requests.next() => return Ok(Ending::Exit(output::DONE)),
        };
        self.watchdog.watch(Some(&node));
        let code = match HttpServer::start_for(&node, Views::of(&node, self.metrics.clone()), settings).await
        {
            Ok(server) => {
                let console = format!("{scheme}://{}", reachable(server.address()));
                tracing::info!(http = %server.address(), "started; the console is at {console}/");
                let greeting =
                    self.start.temporary.then(|| temporary::greeting(&config, &console, self.format));
                let code = self.serve(&node, greeting).await;
                server.stop().await;
                code
            }
            Err(error) => {
                failed(format!("http.listen {http:?}: {error}")).report(Format::Text);
                output::REFUSED
            }
        };
        self.watchdog.watch(None);
        let mut ending = match code != output::DONE && !self.start.temporary && node.needs_restart() {
            true => Ending::Restart(Box::new(node.prepare_restart())),
            false => Ending::Exit(code),
        };
        let forcing = async {
            if matches!(ending, Ending::Restart(_)) {
                self.requests.next().await;
                ending = Ending::Exit(output::DONE);
            }
            self.requests.second_signal().await;
        };
        let is_forced = tokio::select! {
            () = node.stop_before_exit() => false,
            () = forcing => true,
        };
        tracing::info!(node = name, impatient = is_forced, "stopped");
        Ok(ending)
    }

    /// Waits for a request to stop or a failure; returns the exit code. Prints `greeting` once the node is ready.
    async fn serve(&mut self, node: &Node, greeting: Option<String>) -> u8 {
        let ready = async {
            if node.ready().await.is_ok() {
                tracing::info!("ready");
                if let Some(Err(error)) = greeting.map(output::line) {
                    tracing::warn!(%error, "failed to print the endpoint");
                }
            }
        };
        let running =
            async { tokio::join!(ready, self.source.follow(node), systemd::report_readiness(node)) };
        tokio::select! {
            () = self.requests.next() => output::DONE,
            () = self.hangups.follow(node) => output::DONE,
            failure = node.failed() => {
                let code = if matches!(failure, node::Failure::Storage(_)) { output::STORAGE } else { output::REFUSED };
                Failure::Refused(failure.to_string()).report(Format::Text);
                code
            }
            _ = running => output::DONE,
        }
    }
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
