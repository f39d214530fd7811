//! The views that the serving replica holds between the pages of a packed list, so that a copy of the partition
//! is consistent however slowly it is read. A view pins old versions on disk, so views are few, and expire.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use uuid::Uuid;

use crate::state::ObjectView;

/// Maximum number of views per partition.
pub(super) const MAX_VIEWS: usize = 16;
/// How long a view is held after a page that has a successor.
const IDLE: Duration = Duration::from_secs(120);
/// How long a view is held after its last page, in case that page is requested again.
const FINISHED: Duration = Duration::from_secs(5);

/// The held views of one shard. Times are the node's uptime.
#[derive(Debug, Default)]
pub(super) struct HeldViews(Mutex<Option<BTreeMap<[u8; 16], Held>>>);

#[derive(Debug)]
struct Held {
    view: Arc<ObjectView>,
    until: Duration,
    is_finished: bool,
}

impl HeldViews {
    /// Holds a view and returns its id. Returns `None` if there are too many, or if views are not accepted.
    pub(super) fn hold(&self, view: Arc<ObjectView>, now: Duration) -> Option<[u8; 16]> {
        let mut views = self.0.lock().unpoisoned();
        let views = views.as_mut()?;
        if views.len() >= MAX_VIEWS {
            views.retain(|_, held| !held.is_finished);
        }
        let id = (views.len() < MAX_VIEWS).then(|| Uuid::new_v4().into_bytes())?;
        views.insert(id, Held { view, until: now + IDLE, is_finished: false });
        Some(id)
    }

    /// Returns a view, and extends its time.
    pub(super) fn get(&self, id: [u8; 16], now: Duration) -> Option<Arc<ObjectView>> {
        let mut views = self.0.lock().unpoisoned();
        let held = views.as_mut()?.get_mut(&id)?;
        held.until = now + IDLE;
        Some(held.view.clone())
    }

    /// Records that the last page of a view was sent.
    pub(super) fn finish(&self, id: [u8; 16], now: Duration) {
        if let Some(held) = self.0.lock().unpoisoned().as_mut().and_then(|views| views.get_mut(&id)) {
            (held.until, held.is_finished) = (now + FINISHED, true);
        }
    }

    /// Drops the expired views, and accepts new ones. Call it regularly until [`HeldViews::close`].
    pub(super) fn expire(&self, now: Duration) {
        self.0.lock().unpoisoned().get_or_insert_default().retain(|_, held| held.until > now);
    }

    /// Drops all views, and accepts none until the next [`HeldViews::expire`].
    pub(super) fn close(&self) {
        *self.0.lock().unpoisoned() = None;
    }
}
