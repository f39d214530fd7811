//! Views of a replica at a known log position, for comparing replicas while writes continue.
//!
//! A [`Pin`] holds the view of the moment at which it was made, and the view at each *marker* that is applied afterwards.
//! A marker is a log entry with an empty batch: it changes no object, and every released version can apply it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, Weak};

use odgm_storage::data::{ApplicationDataStorage, DataView};
use odgm_storage::unpoisoned::Unpoisoned;

use super::encode::encode_batch;
use super::types::Payload;
use crate::Result;
use crate::state::view::read_counters;
use crate::state::{Batch, Position};

/// Views that a pin holds at most. It sees more than one marker only when several checks overlap.
const MAX_VIEWS: usize = 8;

/// The payload of a marker. Time 0 does not advance the log time.
pub(super) static MARKER: LazyLock<Payload> =
    LazyLock::new(|| encode_batch(&Batch { time: 0, rid_window_ms: 0, commands: Vec::new() }));

/// Views of one replica by log position. Drop it soon: views keep old versions on disk.
pub struct Pin {
    first: Option<Position>,
    views: Mutex<VecDeque<PinnedView>>,
}

type PinnedView = (Option<Position>, Box<dyn DataView>);

impl Pin {
    /// The position that was applied when the pin was made.
    pub fn position(&self) -> Option<Position> {
        self.first
    }

    /// Takes the view at a position: that of [`Pin::position`], or of a marker. `None` until the marker is applied, and
    /// for a marker that the replica skipped by installing a snapshot.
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
    /// Pins the present view. May wait for the disk.
    pub(super) fn pin(&self, data: &dyn ApplicationDataStorage) -> Result<Arc<Pin>> {
        let view = data.view();
        let first = read_counters(view.as_ref())?.applied;
        let pin = Arc::new(Pin { first, views: Mutex::new(VecDeque::from([(first, view)])) });
        let mut pins = self.0.lock().unpoisoned();
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pin));
        Ok(pin)
    }

    /// Gives each pin the view at a marker. The marker must be the last entry that is applied.
    pub(super) fn marker_applied(&self, position: Position, data: &dyn ApplicationDataStorage) {
        let pins: Vec<Arc<Pin>> = self.0.lock().unpoisoned().iter().filter_map(Weak::upgrade).collect();
        for pin in pins {
            let mut views = pin.views.lock().unpoisoned();
            if views.len() < MAX_VIEWS {
                views.push_back((Some(position), data.view()));
            }
        }
    }
}
