//! Finds the names that match a key expression and have an [earlier key](Capture::earlier_key).

use std::sync::Arc;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_transport::{KeyExpr, intersects, keyexpr};

use crate::cluster::capture::Capture;
use crate::state::{ObjectView, Selection};

/// Maximum number of keys that one step of a search reads.
const PAGE_KEYS: usize = 2048;
/// A search passes over the samples of half a year, NTP64, in one step. Other entries may sort between such steps.
const SKIPPED_SAMPLES: u64 = (1 << 56) - 1;

/// The earlier keys of one spelling of the names that a key expression matches.
#[derive(Debug, Clone)]
pub(super) struct Earlier {
    collection: CollectionName,
    captures: Vec<Arc<Capture>>,
    /// What this spelling omits from the start of a name.
    omitted: String,
    pattern: String,
}

impl Earlier {
    pub(super) fn of(collection: &CollectionName, captures: &[Arc<Capture>], keys: &str) -> Vec<Earlier> {
        let spelled = |omitted: String| {
            let names = KeyExpr::try_from(format!("{omitted}*/*")).ok()?;
            let is_captured = captures.iter().any(|capture| intersects(&names, capture.keys()));
            (is_captured && intersects(&names, keyexpr::new(keys).ok()?)).then(|| Earlier {
                collection: collection.clone(),
                captures: captures.to_vec(),
                pattern: keys.strip_prefix(&omitted).unwrap_or("*/*").to_owned(),
                omitted,
            })
        };
        [String::new(), format!("{collection}/")].into_iter().filter_map(spelled).collect()
    }

    pub(super) fn selection(&self) -> Selection {
        Selection::new([self.pattern.split('/').collect()])
    }

    pub(super) fn name_of(&self, key: &ObjectKey) -> Option<KeyExpr<'static>> {
        let name = format!("{}{}/{}", self.omitted, key.object, key.entry.as_ref()?);
        let earlier = Capture::earlier_key(&self.collection, self.captures.iter().map(Arc::as_ref), &name);
        KeyExpr::try_from(name).ok().filter(|_| earlier.as_ref() == Some(key))
    }

    /// Returns the next names that have such a key, and moves `after` on, or clears it at the end. Blocks on disk I/O.
    pub(super) fn next_names(
        &self,
        view: &ObjectView,
        after: &mut Option<ObjectKey>,
    ) -> crate::Result<Vec<KeyExpr<'static>>> {
        let selection = self.selection().without_payloads();
        let (mut rows, mut names) = (view.list(&selection, after.as_ref()), Vec::new());
        for _ in 0..PAGE_KEYS {
            *after = rows.next().transpose()?.map(|(key, _)| key);
            let Some(key) = after else { break };
            if let Some(time) = series::time_of(key) {
                key.entry = Some(series::name(time | SKIPPED_SAMPLES));
                rows = view.list(&selection, Some(key));
            } else if !key.object.as_str().contains('%') {
                names.extend(self.name_of(key));
            }
        }
        Ok(names)
    }
}
