//! Views of a replica at a known log position, for comparing replicas while writes continue.
//!
//! A [`Pin`] holds the view at the time of its creation, and the view at each *marker* that is applied
//! afterwards. A marker is a log entry with an empty batch: it changes no object, and every released version
//! can apply it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, Weak};

use odgm_storage::data::{ApplicationDataStorage, DataView};
use odgm_storage::unpoisoned::Unpoisoned;

use crate::Result;
use crate::replication::raft::types::Payload;
use crate::replication::raft::wire::encode::encode_batch;
use crate::state::counters::read_counters;
use crate::state::{Batch, Position};

/// Maximum number of views in a pin. A pin sees more than one marker only when several checks overlap.
const MAX_VIEWS: usize = 8;

/// The payload of a marker. Time 0 does not advance the log time.
pub(crate) static MARKER: LazyLock<Payload> =
    LazyLock::new(|| encode_batch(&Batch { time: 0, rid_window_ms: 0, commands: Vec::new() }));

/// Views of one replica by log position. Drop it promptly: views retain old versions on disk.
pub struct Pin {
    first: Option<Position>,
    views: Mutex<VecDeque<PinnedView>>,
}

type PinnedView = (Option<Position>, Box<dyn DataView>);

impl Pin {
    /// Returns the applied position at the time the pin was created.
    pub fn position(&self) -> Option<Position> {
        self.first
    }

    /// Takes the view at [`Pin::position`] or at the position of a marker. Returns `None` until the marker is
    /// applied, and for a marker that the replica skipped by installing a snapshot.
    pub fn take(&self, position: Position) -> Option<Box<dyn DataView>> {
        let mut views = self.views.lock().unpoisoned();
        let found = views.iter().position(|(at, _)| *at == Some(position))?;
        views.remove(found).map(|(_, view)| view)
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pin").field("position", &self.first).finish_non_exhaustive()
    }
}

/// The pins of one replica.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<Vec<Weak<Pin>>>);

impl Pins {
    /// Pins the current view. May block on disk I/O.
    pub(crate) fn pin(&self, data: &dyn ApplicationDataStorage) -> Result<Arc<Pin>> {
        let view = data.view();
        let first = read_counters(view.as_ref())?.applied;
        let pin = Arc::new(Pin { first, views: Mutex::new(VecDeque::from([(first, view)])) });
        let mut pins = self.0.lock().unpoisoned();
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pin));
        Ok(pin)
    }

    /// Adds the view at a marker to each pin. The marker must be the last applied entry.
    pub(crate) fn marker_applied(&self, position: Position, data: &dyn ApplicationDataStorage) {
        let pins: Vec<Arc<Pin>> = self.0.lock().unpoisoned().iter().filter_map(Weak::upgrade).collect();
        for pin in pins {
            let mut views = pin.views.lock().unpoisoned();
            if views.len() < MAX_VIEWS {
                views.push_back((Some(position), data.view()));
            }
        }
    }
}
