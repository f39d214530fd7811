//! The health of the layers: known faults and the resulting status.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::Error;
use crate::log::GroupId;
use crate::unpoisoned::Unpoisoned;

/// The status of a layer, ordered from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Status {
    /// The layer works normally.
    #[default]
    Healthy,
    /// The layer works only partially, or will soon stop working.
    Degraded {
        /// The problem, its location and its consequences.
        reason: String,
    },
    /// The layer rejects all writes. The process must restart.
    Unhealthy {
        /// The fatal error.
        error: String,
    },
}

impl Status {
    fn severity(&self) -> u8 {
        match self {
            Status::Healthy => 0,
            Status::Degraded { .. } => 1,
            Status::Unhealthy { .. } => 2,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Status::Healthy => f.write_str("healthy"),
            Status::Degraded { reason } => write!(f, "degraded: {reason}"),
            Status::Unhealthy { error } => write!(f, "unhealthy: {error}"),
        }
    }
}

/// The known health of each layer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// Incremented whenever the status of a layer changes, so that pollers can detect changes.
    pub version: u64,
    /// Time of the last check on the caller's clock; `None` before the first.
    pub checked: Option<Duration>,
    /// The log.
    pub log: Status,
    /// The snapshots of all open shards.
    pub snapshot: Status,
    /// The data of all open shards.
    pub data: Status,
}

impl Health {
    /// Returns the worst status of all layers.
    #[must_use]
    pub fn overall(&self) -> &Status {
        (&self.log).max(&self.snapshot).max(&self.data)
    }
}

/// The part of a replica that cannot be read, ordered by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Its data. The log and the vote are intact.
    Data,
    /// Its log, which holds its vote and the entries that it has acknowledged.
    Log,
}

/// Returns whether the error of a read proves that the data is damaged.
pub fn is_damage(error: &Error) -> bool {
    /// The error of a read from a bad sector.
    const EIO: i32 = 5;
    match error {
        Error::Corrupt { .. } => true,
        Error::Io { source, .. } => {
            matches!(source.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
                || source.raw_os_error() == Some(EIO)
        }
        _ => false,
    }
}

/// Returns the damage that an error proves. A log is given up only for a checksum error.
fn damage_of(layer: Layer, call: Call, error: &Error) -> Option<Damage> {
    match (layer, error) {
        (Layer::Log, Error::Corrupt { .. }) => Some(Damage::Log),
        (Layer::Data, Error::Corrupt { .. }) => Some(Damage::Data),
        (Layer::Data, _) if call == Call::Read && is_damage(error) => Some(Damage::Data),
        _ => None,
    }
}

/// A layer, as an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layer {
    Log,
    Snapshot,
    Data,
}

impl Layer {
    pub(super) const ALL: [Layer; 3] = [Layer::Log, Layer::Snapshot, Layer::Data];
}

/// The kind of operation that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    Read,
    Write,
}

/// The kinds of faults: a new fault replaces an older one of the same kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultKind {
    /// The disk is full. Cleared when space is available again.
    Space,
    /// A call failed. Cleared by the next successful call in the snapshot layer, and only by a restart in the
    /// other layers.
    Failure,
    /// Stored data is corrupt. Cleared when it is removed.
    Damage,
}

/// The current faults, keyed by layer, kind and, if only one is affected, group.
#[derive(Debug, Default)]
pub(super) struct Faults {
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    faults: BTreeMap<(Layer, FaultKind, Option<GroupId>), Status>,
    damage: BTreeMap<GroupId, Damage>,
    health: Health,
}

impl Faults {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unpoisoned()
    }

    pub(super) fn health(&self) -> Health {
        self.known().health.clone()
    }

    pub(super) fn checked(&self, now: Duration) -> Health {
        let mut known = self.known();
        known.health.checked = Some(now);
        known.health.clone()
    }

    pub(super) fn damage(&self) -> BTreeMap<GroupId, Damage> {
        self.known().damage.clone()
    }

    pub(super) fn note_damage(&self, group: GroupId, damage: Damage) {
        self.known().damage.entry(group).and_modify(|known| *known = damage.max(*known)).or_insert(damage);
    }

    /// Returns the groups whose data layer has failed.
    pub(super) fn with_failed_data(&self) -> Vec<GroupId> {
        let known = self.known();
        let failed = known
            .faults
            .keys()
            .filter(|(layer, kind, _)| (*layer, *kind) == (Layer::Data, FaultKind::Failure));
        failed.filter_map(|(.., group)| *group).collect()
    }

    /// Records the fault that an error indicates. Errors caused by the caller are ignored.
    pub(super) fn note(&self, layer: Layer, group: Option<GroupId>, call: Call, error: &Error) {
        let reason = match group {
            Some(group) => format!("group {}: {error}", group.0),
            None => error.to_string(),
        };
        if let Some((group, damage)) = group.zip(damage_of(layer, call, error)) {
            self.note_damage(group, damage);
        }
        let is_damaged = group.is_some_and(|group| self.known().damage.contains_key(&group));
        let (kind, status) = match error {
            // The replica is rebuilt, so the node need not restart.
            Error::Poisoned { .. } if layer == Layer::Data && is_damaged => return,
            // After a failed write, a store rejects all further writes, even once space is available again.
            Error::Full { .. } if (layer, call) == (Layer::Data, Call::Write) => {
                (FaultKind::Failure, Status::Unhealthy { error: reason })
            }
            Error::Full { .. } => (FaultKind::Space, Status::Degraded { reason }),
            Error::Corrupt { .. } | Error::Format { .. } => (FaultKind::Damage, Status::Degraded { reason }),
            Error::Poisoned { .. } => (FaultKind::Failure, Status::Unhealthy { error: reason }),
            Error::Io { .. } | Error::Engine(_) => match (layer, call) {
                (Layer::Log | Layer::Data, Call::Write) => {
                    (FaultKind::Failure, Status::Unhealthy { error: reason })
                }
                // The failure has no lasting effect: the next call may succeed.
                _ => (FaultKind::Failure, Status::Degraded { reason }),
            },
            _ => return,
        };
        self.set(layer, kind, group, status);
    }

    pub(super) fn set(&self, layer: Layer, kind: FaultKind, group: Option<GroupId>, status: Status) {
        self.change(|faults| {
            let place = faults.entry((layer, kind, group)).or_default();
            // The first failure of a kind is the cause of those that follow.
            if kind != FaultKind::Failure || status.severity() > place.severity() {
                *place = status;
            }
        });
    }

    /// Returns whether a fault of this kind is recorded for the whole log.
    pub(super) fn is_known(&self, kind: FaultKind) -> bool {
        self.known().faults.contains_key(&(Layer::Log, kind, None))
    }

    pub(super) fn clear(&self, layer: Layer, kind: FaultKind, group: Option<GroupId>) {
        self.change(|faults| {
            faults.remove(&(layer, kind, group));
        });
    }

    /// Clears the faults of a removed group.
    pub(super) fn forget(&self, group: GroupId) {
        self.known().damage.remove(&group);
        self.change(|faults| faults.retain(|(_, _, of), _| *of != Some(group)));
    }

    pub(super) fn clear_everywhere(&self, kind: FaultKind) {
        self.change(|faults| faults.retain(|(_, of, _), _| *of != kind));
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<(Layer, FaultKind, Option<GroupId>), Status>)) {
        let mut known = self.known();
        let Known { faults, health, .. } = &mut *known;
        change(faults);
        let before = health.clone();
        for layer in Layer::ALL {
            let of_layer = faults.iter().filter(|((of, _, _), _)| *of == layer).map(|(_, status)| status);
            let status = of_layer.max().cloned().unwrap_or_default();
            match layer {
                Layer::Log => health.log = status,
                Layer::Snapshot => health.snapshot = status,
                Layer::Data => health.data = status,
            }
        }
        if *health != before {
            health.version += 1;
            tracing::info!(log = %health.log, snapshot = %health.snapshot, data = %health.data, "storage health");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_space_write_stops_the_data_layer_and_degrades_other_layers() {
        let faults = Faults::default();
        let full = Error::Full { path: "here".into() };
        faults.note(Layer::Log, None, Call::Write, &full);
        faults.note(Layer::Snapshot, Some(GroupId(3)), Call::Write, &full);
        faults.note(Layer::Data, Some(GroupId(3)), Call::Read, &full);
        assert!(matches!(faults.health().overall(), Status::Degraded { .. }), "{:?}", faults.health());
        faults.note(Layer::Data, Some(GroupId(3)), Call::Write, &full);
        faults.clear_everywhere(FaultKind::Space);
        let health = faults.health();
        let ended = Status::Unhealthy { error: "group 3: no space left for here".into() };
        assert_eq!((health.log, health.snapshot, health.data), (Status::Healthy, Status::Healthy, ended));
    }
}
