//! The recorder of a process. The exporter cannot remove a series, so the shards of each collection record into a
//! registry of their own, which is dropped after the collection has been deleted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, RwLock, Weak};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use odgm_storage::unpoisoned::Unpoisoned;

use super::catalog::CATALOG;

/// Upper bounds of the latency histogram buckets, in seconds.
const BUCKETS: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The crate of the shards. A sync or an embedding program may label a series with a collection of another cluster.
const SHARD_CRATE: &str = "odgm_shard_server";

/// Returns whether a node has a collection. It must be true before a shard of the collection starts.
pub(crate) type HasCollection = dyn Fn(&str) -> bool + Send + Sync;

/// One entry for each node of this process.
static NODES: Mutex<Vec<Weak<HasCollection>>> = Mutex::new(Vec::new());

/// Keeps the series of a node's collections until this future is dropped. Never completes.
pub(crate) fn keep_series(has_collection: Arc<HasCollection>) -> impl Future<Output = ()> {
    let mut nodes = NODES.lock().unpoisoned();
    nodes.retain(|node| node.strong_count() > 0);
    nodes.push(Arc::downgrade(&has_collection));
    async move {
        let _registered = has_collection;
        std::future::pending().await
    }
}

pub(super) struct Registries {
    process: RwLock<PrometheusRecorder>,
    collections: RwLock<BTreeMap<String, PrometheusRecorder>>,
}

impl Registries {
    pub(super) fn new() -> Self {
        Registries { process: RwLock::new(registry()), collections: RwLock::default() }
    }

    /// Drops all series and their help texts.
    pub(super) fn clear(&self) {
        self.run_upkeep();
        *self.process.write().unpoisoned() = registry();
        self.collections.write().unpoisoned().clear();
    }

    /// Renders all series. The text format requires those of one metric to stand together.
    pub(super) fn render(&self) -> String {
        let mut metrics = BTreeMap::<String, String>::new();
        for handle in self.collection_handles() {
            for metric in handle.render().split_terminator("\n\n") {
                let Some((type_line, series)) = metric.split_once('\n') else { continue };
                let text = metrics.entry(type_line.to_owned()).or_insert_with(|| header(type_line));
                text.extend([series, "\n"]);
            }
        }
        metrics
            .into_values()
            .fold(self.process.read().unpoisoned().handle().render(), |all, metric| all + &metric + "\n")
    }

    /// Drops the series of deleted collections, and moves the samples of histograms to their buckets.
    pub(super) fn run_upkeep(&self) {
        // This comes first, because the library never frees the samples that a dropped histogram still holds.
        self.collection_handles().iter().for_each(PrometheusHandle::run_upkeep);
        self.process.read().unpoisoned().handle().run_upkeep();
        // While this is locked, no shard of a new collection can register in a registry that is being dropped.
        let mut collections = self.collections.write().unpoisoned();
        let nodes: Vec<_> = NODES.lock().unpoisoned().iter().filter_map(Weak::upgrade).collect();
        // A program can also run shards without a node.
        collections.retain(|name, _| nodes.is_empty() || nodes.iter().any(|has| has(name)));
    }

    fn collection_handles(&self) -> Vec<PrometheusHandle> {
        self.collections.read().unpoisoned().values().map(PrometheusRecorder::handle).collect()
    }

    fn register<T>(
        &self,
        key: &Key,
        metadata: &Metadata<'_>,
        register: fn(&PrometheusRecorder, &Key, &Metadata<'_>) -> T,
    ) -> T {
        let label = key.labels().find(|label| label.key() == "collection");
        let Some(collection) = label.filter(|_| metadata.target().starts_with(SHARD_CRATE)) else {
            return register(&self.process.read().unpoisoned(), key, metadata);
        };
        if let Some(registry) = self.collections.read().unpoisoned().get(collection.value()) {
            return register(registry, key, metadata);
        }
        let mut collections = self.collections.write().unpoisoned();
        register(collections.entry(collection.value().to_owned()).or_insert_with(registry), key, metadata)
    }
}

impl Recorder for Registries {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.process.read().unpoisoned().describe_counter(name, unit, description);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.process.read().unpoisoned().describe_gauge(name, unit, description);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        self.process.read().unpoisoned().describe_histogram(name, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.register(key, metadata, Recorder::register_counter)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.register(key, metadata, Recorder::register_gauge)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.register(key, metadata, Recorder::register_histogram)
    }
}

fn registry() -> PrometheusRecorder {
    PrometheusBuilder::new().set_buckets(BUCKETS).expect("the buckets are not empty").build_recorder()
}

/// Adds the help text to the line `# TYPE name kind`.
fn header(type_line: &str) -> String {
    match CATALOG.iter().find(|(name, _)| type_line.split(' ').nth(2) == Some(name)) {
        Some((name, help)) => format!("# HELP {name} {help}.\n{type_line}\n"),
        None => format!("{type_line}\n"),
    }
}
