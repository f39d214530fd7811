//! The captured keys that roles cover in addition to the keys under the root.

use std::collections::BTreeMap;

use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::capture::{self, Capture, CaptureSpec};

use crate::config::Configuration;
use crate::config::access::ALL;

/// The captures of each collection that has any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CapturedKeys(BTreeMap<String, Vec<Capture>>);

impl CapturedKeys {
    /// Returns the captures in the records, and those of configured collections that are yet to be created. A
    /// capture that a later change of the root made overlap it is omitted.
    pub(crate) fn of(config: &Configuration, map: &ClusterMap) -> Self {
        let configured = map.lacking(&config.collections).map(|spec| {
            let wanted = config.captures.get(&spec.name).map_or(&[][..], Vec::as_slice);
            (spec.name.clone(), capture::resolve(wanted, &[]).unwrap_or_default())
        });
        let recorded = map.collections.iter().map(|(name, it)| (name.to_string(), it.record.capture.clone()));
        let usable = |mut spec: CaptureSpec| {
            capture::check_root(std::slice::from_ref(&spec), &config.cluster.root).ok()?;
            // These do not affect the rules, so changing them must not disconnect the clients.
            (spec.ttl, spec.every, spec.series) = (None, None, None);
            Capture::new(&spec)
        };
        let all = configured.chain(recorded).filter(|(_, specs)| !specs.is_empty());
        CapturedKeys(
            all.map(|(name, specs)| (name, specs.into_iter().filter_map(usable).collect())).collect(),
        )
    }

    /// Returns the captured keys of a collection, or of [`ALL`]. If `objects` is not empty, returns only keys
    /// of objects whose ids begin with one of them.
    pub(super) fn keys(&self, collection: &str, objects: &[String]) -> Vec<String> {
        let selected = self.0.iter().filter(|(name, _)| collection == ALL || *name == collection);
        let keys = |capture: &Capture| match objects {
            [] => vec![capture.keys().to_string()],
            heads => heads.iter().filter_map(|head| capture.keys_of_objects(head)).collect(),
        };
        selected.flat_map(|(_, captures)| captures).flat_map(keys).collect()
    }
}
