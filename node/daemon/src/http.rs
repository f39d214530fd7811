//! The HTTP port: probes, metrics, status, the console, and access to the data. This file has the routes that
//! never wait for a quorum, and that no limit applies to.

mod body;
mod browser;
mod caller;
mod conditions;
mod connection;
mod console;
mod cors;
mod data;
mod error;
mod event_id;
mod events;
mod file;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod headers;
mod lines;
mod logins;
mod newest;
mod openapi;
mod past;
mod preview;
mod reach;
mod records;
mod seats;
mod single;
mod site;
mod sweep;
mod target;
mod tls;
mod token;
mod topic;
mod traffic;
mod whole;
mod write;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use axum::{Router, middleware};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::connection::{Bounds, Port};
use self::seats::Seats;
pub use self::site::Settings;
use self::site::Site;
pub use self::tls::Tls;
pub use self::token::TokenFile;
use crate::config::{DataAccess, HttpLimits};
use crate::health::availability::Availability;
use crate::health::checks::Check;
use crate::health::gauges::Gauges;
use crate::node::Node;
use crate::process::telemetry::Metrics;

/// Maximum number of concurrent reads of the status, and of the metrics.
const READS: usize = 16;
/// Timeout of such a read.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// The node state exposed on the HTTP port.
#[derive(Clone)]
pub struct Views {
    /// The readiness checks of the node.
    pub checks: Arc<dyn Fn() -> Vec<Check> + Send + Sync>,
    /// The node, its shards and its layers.
    pub status: Arc<dyn Fn() -> serde_json::Value + Send + Sync>,
    /// Metrics in the Prometheus text format.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

impl Views {
    /// Returns the views of a node.
    pub fn of(node: &Node, metrics: Metrics) -> Self {
        let (checked, shown, gauges) = (node.probe(), node.probe(), Gauges::new(node.parts().0));
        Views {
            checks: Arc::new(move || checked.checks()),
            status: Arc::new(move || shown.status()),
            metrics: Arc::new(move || metrics.render() + &gauges.render()),
        }
    }
}

impl fmt::Debug for Views {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Views")
    }
}

/// A running HTTP server.
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl HttpServer {
    /// Listens on `host:port` and serves until stopped.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn start(listen: &str, views: Views) -> std::io::Result<Self> {
        Self::bounded(listen, router(views), Bounds::default(), monitoring_limits()).await
    }

    /// Like `start`, but remote callers must present a token for everything except the probes.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub async fn start_with_token(listen: &str, views: Views, token: TokenFile) -> std::io::Result<Self> {
        let router = router(views).layer(middleware::from_fn_with_state(token, token::admit));
        Self::bounded(listen, router, Bounds::default(), monitoring_limits()).await
    }

    /// Serves the views, the console and the data of a node.
    pub async fn start_for(node: &Node, views: Views, settings: Settings) -> std::io::Result<Self> {
        let listener = connection::bind(&node.parts().0.member.config.http.listen).await?;
        Self::serve_node(listener, node, views, settings)
    }

    /// Not async, so that the handlers are compiled in this crate and not in that of the caller.
    fn serve_node(
        listener: TcpListener,
        node: &Node,
        views: Views,
        mut settings: Settings,
    ) -> std::io::Result<Self> {
        let (context, access) = node.parts();
        if settings.data == DataAccess::ReadOnly && !listener.local_addr()?.ip().is_loopback() {
            settings.data = DataAccess::Off;
        }
        context.member.config.http_port(settings.data).log();
        let mut limits = context.member.config.http.limits;
        if settings.data == DataAccess::Off {
            (limits.event_streams, limits.lists, limits.waits) = (1, 1, 1);
        }
        let (mut router, tls) = (router(views), settings.tls.take());
        if let Some(token) = settings.token.clone() {
            router = router.route_layer(middleware::from_fn_with_state(token, token::admit));
        }
        let site = Arc::new(Site::new(context.clone(), access, settings).map_err(std::io::Error::other)?);
        let router = router
            .merge(
                console::router()
                    .route("/openapi.json", get(openapi::serve))
                    .fallback(data::serve)
                    .with_state(site.clone()),
            )
            .layer(middleware::from_fn_with_state(site, browser::guard));
        let (seats, stop) = (Seats::new(limits, node.http_files()), CancellationToken::new());
        // Probes and the console need few connections, so the default limits matter only to a port that serves data.
        let http = &context.member.config.http;
        if http.data == Some(true) || http.limits != HttpLimits::default() {
            seats.log_if_reduced(limits);
        }
        let port = Port { router, seats, bounds: Bounds::default(), tls: tls.clone(), stop };
        Self::serve(listener, port, async move {
            if let Some(tls) = tls {
                tls.follow(&context.access).await;
            }
        })
    }

    async fn bounded(
        listen: &str,
        router: Router,
        bounds: Bounds,
        limits: HttpLimits,
    ) -> std::io::Result<Self> {
        let (seats, stop) = (Seats::new(limits, u64::MAX), CancellationToken::new());
        Self::serve(connection::bind(listen).await?, Port { router, seats, bounds, tls: None, stop }, async {
        })
    }

    /// Serves connections, and runs `upkeep` beside them.
    fn serve(
        listener: TcpListener,
        port: Port,
        upkeep: impl Future<Output = ()> + Send + 'static,
    ) -> std::io::Result<Self> {
        let (address, stop) = (listener.local_addr()?, port.stop.clone());
        let upkeep = stop.clone().run_until_cancelled_owned(upkeep);
        let task = tokio::spawn(async move {
            tokio::join!(connection::serve(listener, Arc::new(port)), upkeep);
        });
        Ok(HttpServer { address, stop, task })
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the server. Idle and slow connections are dropped.
    pub async fn stop(self) {
        self.stop.cancel();
        let abort = self.task.abort_handle();
        if tokio::time::timeout(std::time::Duration::from_millis(500), self.task).await.is_err() {
            abort.abort();
        }
    }
}

/// The limits of a port that serves no data.
fn monitoring_limits() -> HttpLimits {
    HttpLimits { connections: 128, ..HttpLimits::default() }
}

fn router(views: Views) -> Router {
    let [of_status, of_metrics] = [(); 2].map(|()| Arc::new(Semaphore::new(READS)));
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/status", get(status))
        .with_state(Monitoring { views, of_status, of_metrics })
}

/// The views, and the turns to read them. Each has its own, because only the status can hang on the disk.
#[derive(Clone)]
struct Monitoring {
    views: Views,
    of_status: Arc<Semaphore>,
    of_metrics: Arc<Semaphore>,
}

/// Reads a view on a thread that may block. Returns `None` after a timeout.
async fn read<T: Send + 'static>(turns: Arc<Semaphore>, view: Arc<dyn Fn() -> T + Send + Sync>) -> Option<T> {
    let reading = async {
        let turn = turns.acquire_owned().await.ok()?;
        tokio::task::spawn_blocking(move || (view(), turn).0).await.ok()
    };
    timeout(READ_TIMEOUT, reading).await.ok().flatten()
}

fn not_responding() -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, "the disk is not responding: see /readyz?verbose\n").into_response()
}

async fn status(State(Monitoring { views, of_status, .. }): State<Monitoring>) -> Response {
    read(of_status, views.status).await.map_or_else(not_responding, |status| Json(status).into_response())
}

async fn readyz(
    State(Monitoring { views, of_status, .. }): State<Monitoring>,
    RawQuery(query): RawQuery,
) -> Response {
    let has_flag = |name| {
        query
            .iter()
            .flat_map(|query| query.split('&'))
            .any(|flag| flag.starts_with(name) && flag != "majority=false")
    };
    let (verbose, mut checks) = (has_flag("verbose"), (views.checks)());
    if has_flag("majority") {
        checks.push(majority(read(of_status.clone(), views.status.clone()).await.as_ref()));
    }
    let (status, word) = match checks.iter().all(|check| check.failures.is_empty()) {
        true => (StatusCode::OK, "ok"),
        false => (StatusCode::SERVICE_UNAVAILABLE, "not ready"),
    };
    let mut lines = String::new();
    for check in checks.iter().filter(|_| verbose) {
        if check.failures.is_empty() {
            lines.push_str(&format!("[+] {} ok\n", check.name));
        }
        lines.extend(check.failures.iter().map(|failure| format!("[-] {}: {failure}\n", check.name)));
    }
    // The checks say so if the disk hangs.
    if verbose && let Ok(Some(status)) = timeout(READ_TIMEOUT / 4, read(of_status, views.status)).await {
        lines.extend(nearly_full(&status));
        let problems = status["health"]["cluster"]["problems"].as_array().into_iter().flatten();
        lines.extend(problems.filter_map(|problem| Some(format!("[!] cluster: {}\n", problem.as_str()?))));
    }
    (status, format!("{lines}{word}\n")).into_response()
}

/// The check for load balancers: whether the node reaches a majority of the cluster.
fn majority(status: Option<&serde_json::Value>) -> Check {
    let cluster = status.and_then(|status| Availability::deserialize(&status["health"]["cluster"]).ok());
    let failure = cluster
        .is_none_or(|cluster| cluster.lacks_majority())
        .then(|| "the node reaches no majority of the cluster".to_owned());
    Check { name: "majority", failures: failure.into_iter().collect() }
}

/// Returns the line for a node that is ready but rejects commands that add data.
fn nearly_full(status: &serde_json::Value) -> Option<String> {
    let disk = status.pointer("/health/disk").filter(|disk| disk["read_only"] == true)?;
    Some(format!("[!] disk: only deletes are accepted, {}\n", disk["reason"].as_str()?))
}

async fn metrics(State(Monitoring { views, of_metrics, .. }): State<Monitoring>) -> Response {
    let text = read(of_metrics, views.metrics).await;
    text.map_or_else(not_responding, |text| {
        ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use hyper::service::Service as _;
    use hyper_util::service::TowerToHyperService;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::caller::{Addresses, Caller};
    use super::*;

    async fn fetch(address: SocketAddr, path: &str) -> String {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.unwrap();
        reply
    }

    fn views() -> Views {
        Views {
            checks: Arc::new(Vec::new),
            status: Arc::new(|| serde_json::json!({})),
            metrics: Arc::new(String::new),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn idle_connections_are_closed_and_do_not_block_others() {
        let limits = HttpLimits { connections: 4, ..HttpLimits::default() };
        let bounds = Bounds { head: Duration::from_millis(50), ..Bounds::default() };
        let server = HttpServer::bounded("127.0.0.1:0", router(views()), bounds, limits).await.unwrap();
        let mut silent = Vec::new();
        for _ in 0..16 {
            let mut stream = TcpStream::connect(server.address()).await.unwrap();
            stream.write_all(b"GET /livez HTTP/1.1\r\nHost:").await.unwrap();
            silent.push(stream);
        }
        assert!(fetch(server.address(), "/livez").await.starts_with("HTTP/1.1 200"));
        for mut stream in silent {
            let mut reply = Vec::new();
            // A reset also counts as a close.
            let _ = stream.read_to_end(&mut reply).await;
        }
        server.stop().await;
    }

    /// Runs on a single thread, so that a blocking call would stall all other requests.
    #[tokio::test]
    async fn status_request_blocked_on_the_disk_does_not_delay_probes() {
        let (answer, disk) = std::sync::mpsc::channel::<()>();
        let disk = std::sync::Mutex::new(disk);
        let hanging = move || {
            let _ = disk.lock().unwrap().recv();
            serde_json::json!({})
        };
        let server =
            HttpServer::start("127.0.0.1:0", Views { status: Arc::new(hanging), ..views() }).await.unwrap();
        let at = server.address();
        let waiting = tokio::spawn(async move { fetch(at, "/status").await });
        for path in ["/livez", "/readyz"] {
            assert!(fetch(at, path).await.starts_with("HTTP/1.1 200"), "{path}");
        }
        assert!(waiting.await.unwrap().starts_with("HTTP/1.1 503"));
        drop(answer);
        server.stop().await;
    }

    #[tokio::test]
    async fn remote_clients_need_the_token_except_for_probes() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "short").unwrap();
        assert!(TokenFile::open(&file).is_err());
        std::fs::write(&file, "a token for prometheus\n").unwrap();
        let token = TokenFile::open(&file).unwrap();
        let guarded = router(views()).layer(middleware::from_fn_with_state(token, token::admit));
        let ask = async |from: &str, path: &str, shown: &str| {
            let request = axum::http::Request::get(path).header(header::AUTHORIZATION, shown);
            let mut request = request.body(axum::body::Body::empty()).unwrap();
            let [remote, local] = [from, "127.0.0.1"].map(|ip| SocketAddr::new(ip.parse().unwrap(), 1));
            let caller = Caller::of(Addresses { remote, local }, &request);
            request.extensions_mut().insert(caller);
            let answer = TowerToHyperService::new(guarded.clone()).call(request).await.unwrap();
            answer.status().as_u16()
        };
        let right = "Bearer a token for prometheus";
        for (from, path, shown, status) in [
            ("10.0.0.7", "/livez", "", 200),
            ("10.0.0.7", "/readyz", "", 200),
            ("10.0.0.7", "/readyz?verbose", "", 401),
            ("10.0.0.7", "/metrics", "", 401),
            ("10.0.0.7", "/status", "Bearer another token of the same", 401),
            ("10.0.0.7", "/status", "Basic a token for prometheus", 401),
            ("10.0.0.7", "/status", right, 200),
            ("127.0.0.1", "/status", "", 200),
            ("127.0.0.6", "/status", "", 401),
            ("::ffff:127.0.0.1", "/metrics", "", 200),
            ("::ffff:10.0.0.7", "/metrics", "", 401),
        ] {
            assert_eq!(ask(from, path, shown).await, status, "{from} {path} {shown}");
        }
        std::fs::write(&file, "the next token for it\n").unwrap();
        assert_eq!(ask("10.0.0.7", "/metrics", right).await, 401);
        assert_eq!(ask("10.0.0.7", "/metrics", "bearer the next token for it").await, 200);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(ask("10.0.0.7", "/metrics", "bearer the next token for it").await, 401);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_path_returns_the_state_reported_by_the_node() {
        let ready = Arc::new(AtomicBool::new(false));
        let asked = ready.clone();
        let views = Views {
            checks: Arc::new(move || {
                let unready = (!asked.load(Ordering::SeqCst)).then(|| "there is none".to_owned());
                let log = Check { name: "log", failures: Vec::new() };
                vec![log, Check { name: "cluster", failures: unready.into_iter().collect() }]
            }),
            status: Arc::new(|| serde_json::json!({"node": {"name": "a"}})),
            metrics: Arc::new(|| "odgm_up 1\n".into()),
        };
        let server = HttpServer::start("127.0.0.1:0", views).await.unwrap();
        let at = server.address();
        assert!(fetch(at, "/livez").await.starts_with("HTTP/1.1 200"));
        let unready = fetch(at, "/readyz?verbose").await;
        assert!(
            unready.starts_with("HTTP/1.1 503") && unready.contains("[-] cluster: there is none"),
            "{unready}"
        );
        assert!(unready.contains("[+] log ok"), "{unready}");
        assert!(!fetch(at, "/readyz").await.contains("log"));
        ready.store(true, Ordering::SeqCst);
        assert!(fetch(at, "/readyz").await.starts_with("HTTP/1.1 200"));
        assert!(fetch(at, "/readyz?verbose").await.ends_with("[+] log ok\n[+] cluster ok\nok\n"));
        assert!(fetch(at, "/metrics").await.ends_with("odgm_up 1\n"));
        assert!(fetch(at, "/status").await.ends_with(r#"{"node":{"name":"a"}}"#));
        assert!(fetch(at, "/else").await.starts_with("HTTP/1.1 404"));
        server.stop().await;
        assert!(tokio::net::TcpStream::connect(at).await.is_err());
    }
}
