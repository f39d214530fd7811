//! Logging to stderr and Prometheus metrics, set up once per process. A failure here does not stop a node.

mod catalog;
mod queue;
mod recorder;

use std::io::IsTerminal;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

pub use self::catalog::{CATALOG, METRICS};
use self::queue::LogQueue;
use self::recorder::Registries;
pub(crate) use self::recorder::keep_series;

/// The default filter when `RUST_LOG` is unset: odgm's own messages, and errors from libraries. Library
/// warnings concern expected conditions that the libraries handle, such as a lost vote.
const NODE_FILTER: &str =
    "error,odgm=info,odgm_node=info,odgm_shard=info,odgm_storage=info,odgm_transport=info";
/// Commands log nothing: they print their results and errors.
const COMMAND_FILTER: &str = "off";

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The kind of program that is logging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// A node.
    Node,
    /// A command-line command.
    Command,
}

/// The queue of a node's log lines.
static QUEUE: OnceLock<Option<LogQueue>> = OnceLock::new();

/// Waits up to a second for a node's log lines to reach stderr. Call it before the process exits.
pub fn flush_log() {
    QUEUE.get().into_iter().flatten().for_each(LogQueue::drain);
}

/// Sends logs to stderr, filtered by `RUST_LOG`. Subsequent calls have no effect. A node never waits for stderr:
/// see [`flush_log`].
pub fn log_to_stderr(program: Program, format: LogFormat) {
    let fallback: &str = match program {
        Program::Node => &format!("{NODE_FILTER},{}", odgm_transport::zenoh::LOG_FILTER),
        Program::Command => COMMAND_FILTER,
    };
    let given = std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|given| !given.is_empty());
    let filter = EnvFilter::new(given.as_deref().unwrap_or(fallback));
    let queue =
        QUEUE.get_or_init(|| (program == Program::Node).then(|| LogQueue::start(std::io::stderr()).ok())?);
    let writer = match queue {
        Some(queue) => BoxMakeWriter::new(|| queue.clone()),
        None => BoxMakeWriter::new(std::io::stderr),
    };
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    // Otherwise the subscriber reports its own errors on stderr and panics if stderr is closed, which a node
    // must survive.
    let subscriber = subscriber.log_internal_errors(false);
    // Keep any subscriber that the embedding program has installed.
    let _ = match format {
        LogFormat::Text => subscriber.with_ansi(std::io::stderr().is_terminal()).try_init(),
        LogFormat::Json => subscriber.json().flatten_event(true).try_init(),
    };
}

/// The metrics of this process, rendered on demand.
#[derive(Clone)]
pub struct Metrics {
    registries: Option<Arc<Registries>>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").field("installed", &self.registries.is_some()).finish()
    }
}

impl Metrics {
    /// Starts collecting the metrics of this process. If the embedding program has already installed a
    /// recorder, that recorder is kept and this instance renders nothing.
    pub fn install() -> Self {
        let registries = Arc::new(Registries::new());
        let registries = metrics::set_global_recorder(registries.clone()).is_ok().then_some(registries);
        let metrics = Metrics { registries };
        metrics.reset();
        metrics
    }

    /// Forgets all values. Call it between two nodes, because each counts from zero and a counter never decreases.
    pub fn reset(&self) {
        if let Some(registries) = &self.registries {
            registries.clear();
            describe();
        }
        // Alerts on the increase of a counter need its initial value.
        metrics::counter!(odgm_shard_server::containment::PANICS).increment(0);
        metrics::counter!(odgm_shard_server::shard::metrics::SLOW_REQUESTS).increment(0);
    }

    /// Renders the metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        self.registries.as_ref().map(|registries| correct_types(&registries.render())).unwrap_or_default()
    }

    /// Prevents unscraped histograms from growing, and drops the series of deleted collections. Runs until stopped.
    pub async fn upkeep(self, stop: CancellationToken) {
        let Some(registries) = self.registries else { return };
        let mut ticks = tokio::time::interval(Duration::from_secs(5));
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            registries.run_upkeep();
        }
    }
}

/// Renders the metrics that `set` sets on this thread, and forgets them.
pub(crate) fn render_once(set: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe();
        set();
    });
    correct_types(&recorder.handle().render())
}

/// The library's counters are integers, so those of seconds are kept in gauges.
fn correct_types(rendered: &str) -> String {
    rendered.replace("_seconds_total gauge\n", "_seconds_total counter\n")
}

/// The exporter finds a help text by the name alone, whatever the type of the metric.
fn describe() {
    for (name, help) in CATALOG {
        metrics::describe_gauge!(*name, format!("{help}."));
    }
}
