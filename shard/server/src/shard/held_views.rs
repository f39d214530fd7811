//! The views that the serving replica holds between the pages of a packed list, so that a copy of the partition
//! is consistent however slowly it is read. A view pins old versions on disk, so views are few, and expire.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::past::Pinned;
use odgm_storage::unpoisoned::Unpoisoned;
use uuid::Uuid;

use crate::state::ObjectView;
use crate::state::past::Past;

/// Maximum number of views per partition.
pub(super) const MAX_VIEWS: usize = 16;
/// Maximum number of periods per partition. A further one replaces the least recently used.
const MAX_PERIODS: usize = 4;
/// The same for the versions of files that are being downloaded.
const MAX_DOWNLOADS: usize = 16;
/// How long a view is held after a page that has a successor.
const IDLE: Duration = Duration::from_secs(120);
/// How long a view is held after its last page, in case that page is requested again.
const FINISHED: Duration = Duration::from_secs(5);

/// The held views of one shard. Times are the node's uptime.
#[derive(Debug, Default)]
pub(super) struct HeldViews {
    views: Mutex<Option<BTreeMap<[u8; 16], Held>>>,
    /// Each with its expiry time, in that order.
    periods: Mutex<Vec<(Duration, Arc<Period>)>>,
    /// Likewise.
    downloads: Mutex<Vec<(Duration, Download, Arc<ObjectView>)>>,
}

/// A file, and the revision at which its manifest was read.
pub(super) type Download = (ObjectId, u64);

/// The views of a read of the past. Holding them saves each page a scan of the history, which may also move on.
#[derive(Debug)]
pub(super) struct Period {
    pub(super) pinned: Pinned,
    pub(super) start: Past,
    pub(super) end: Past,
    pub(super) present: Arc<ObjectView>,
}

#[derive(Debug)]
struct Held {
    view: Arc<ObjectView>,
    until: Duration,
    is_finished: bool,
}

impl HeldViews {
    /// Holds a view and returns its id. Returns `None` if there are too many, or if views are not accepted.
    pub(super) fn hold(&self, view: Arc<ObjectView>, now: Duration) -> Option<[u8; 16]> {
        let mut views = self.views.lock().unpoisoned();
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
        let mut views = self.views.lock().unpoisoned();
        let held = views.as_mut()?.get_mut(&id)?;
        held.until = now + IDLE;
        Some(held.view.clone())
    }

    /// Records that the last page of a view was sent.
    pub(super) fn finish(&self, id: [u8; 16], now: Duration) {
        if let Some(held) = self.views.lock().unpoisoned().as_mut().and_then(|views| views.get_mut(&id)) {
            (held.until, held.is_finished) = (now + FINISHED, true);
        }
    }

    pub(super) fn hold_period(&self, period: Arc<Period>, now: Duration) {
        if let Some(_accepting) = &*self.views.lock().unpoisoned() {
            let mut periods = self.periods.lock().unpoisoned();
            if periods.len() == MAX_PERIODS {
                periods.remove(0);
            }
            periods.push((now + IDLE, period));
        }
    }

    pub(super) fn period(&self, pinned: Pinned) -> Option<Arc<Period>> {
        self.periods
            .lock()
            .unpoisoned()
            .iter()
            .map(|(_, period)| period)
            .find(|it| it.pinned == pinned)
            .cloned()
    }

    pub(super) fn release_period(&self, pinned: Pinned) {
        self.periods.lock().unpoisoned().retain(|(_, period)| period.pinned != pinned);
    }

    /// Returns the view of a download and extends its time. The present one replaces it while the file is unchanged.
    pub(super) fn download(&self, download: Download, present: ObjectView, now: Duration) -> Arc<ObjectView> {
        let Some(_accepting) = &*self.views.lock().unpoisoned() else { return Arc::new(present) };
        let mut downloads = self.downloads.lock().unpoisoned();
        let held = downloads.extract_if(.., |(_, other, _)| *other == download).next();
        let is_unchanged = |(file, revision): &Download| {
            present.head(file).is_ok_and(|head| head.is_some_and(|head| head.revision == *revision))
        };
        if downloads.len() == MAX_DOWNLOADS {
            let least_needed = downloads.iter().position(|(_, other, _)| is_unchanged(other));
            downloads.remove(least_needed.unwrap_or(0));
        }
        let held = held.filter(|_| !is_unchanged(&download));
        let view = held.map_or_else(|| Arc::new(present), |(.., view)| view);
        downloads.push((now + IDLE, download, view.clone()));
        view
    }

    /// Drops the expired views, and accepts new ones. Call it regularly until [`HeldViews::close`].
    pub(super) fn expire(&self, now: Duration) {
        self.views.lock().unpoisoned().get_or_insert_default().retain(|_, held| held.until > now);
        self.periods.lock().unpoisoned().retain(|(until, _)| *until > now);
        self.downloads.lock().unpoisoned().retain(|(until, ..)| *until > now);
    }

    /// Drops all views, and accepts none until the next [`HeldViews::expire`].
    pub(super) fn close(&self) {
        *self.views.lock().unpoisoned() = None;
        self.periods.lock().unpoisoned().clear();
        self.downloads.lock().unpoisoned().clear();
    }
}
