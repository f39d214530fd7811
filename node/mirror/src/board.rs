//! What a node knows about the syncs and mirrors of its own cluster. Sends nothing and reads no clock.
//!
//! Each of them posts a [`Notice`] to all local nodes once a second. The board is only in memory, so an idle sync writes
//! nothing. It answers whether the robot is synced, and tells a second sync of the same objects to wait.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The chunk after the objects in the key of a notice.
pub const NOTICE: &str = "/@notice";
/// The time between notices.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// How long a notice is kept after its sender has fallen silent.
const KEPT: Duration = Duration::from_secs(3600);
/// Maximum number of notices, and of open questions.
const CAPACITY: usize = 1024;

/// The status of a sync or a mirror.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Notice {
    /// Identifies the sender.
    pub run: u64,
    /// Its host and process.
    pub holder: String,
    /// `sync` or `mirror`.
    pub kind: String,
    /// The target of a mirror, of which some objects may have several. Empty for a sync.
    pub target: String,
    /// How long the sender counts as running.
    pub ttl_ms: u64,
    /// Whether it has had the lock in its current attempt.
    pub is_active: bool,
    /// See [`Summary`](crate::status::Summary), as for the next three.
    pub state: String,
    /// The lag.
    pub lag_ms: Option<u64>,
    /// The number of changes that remain.
    pub changes_behind: u64,
    /// What it is waiting for.
    pub problem: Option<String>,
    /// See [`Status::fault`](crate::status::Status::fault).
    pub fault: Option<String>,
    /// The questions for which it has passed on all earlier changes.
    pub passed: Vec<u64>,
}

/// The reply to a notice.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Receipt {
    /// Another active sync of the same objects.
    pub rival: Option<String>,
    /// The open questions that concern the sender.
    pub questions: Vec<u64>,
}

/// A collection and a prefix of ids, which may be empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Objects(pub String, pub String);

impl Objects {
    /// Returns whether an object can belong to both.
    pub fn overlap(&self, other: &Objects) -> bool {
        self.0 == other.0 && (self.1.starts_with(&other.1) || other.1.starts_with(&self.1))
    }
}

/// The notices with their times of arrival, and the open questions.
#[derive(Debug, Default)]
pub struct Board {
    notices: BTreeMap<(Objects, u64), (Notice, Duration)>,
    questions: BTreeMap<u64, Objects>,
}

impl Board {
    /// Stores a notice. Returns `None` if the board is full.
    pub fn post(&mut self, objects: Objects, notice: Notice, now: Duration) -> Option<Receipt> {
        self.notices.retain(|(known, run), posted| {
            let is_replaced = *known == objects
                && posted.0.target == notice.target
                && (*run == notice.run || !is_alive(posted, now));
            !is_replaced && now < posted.1 + KEPT
        });
        if self.notices.len() >= CAPACITY {
            return None;
        }
        let mut active =
            self.notices.iter().filter(|(_, (other, _))| other.is_active && other.target == notice.target);
        let rival =
            active.find(|((known, _), _)| *known == objects).map(|(_, (other, _))| other.holder.clone());
        let questions =
            self.questions.iter().filter(|(_, asked)| asked.overlap(&objects)).map(|(id, _)| *id).collect();
        self.notices.insert((objects, notice.run), (notice, now));
        Some(Receipt { rival, questions })
    }

    /// Opens a question. Returns `false` if there are too many.
    pub fn ask(&mut self, question: u64, objects: Objects) -> bool {
        self.questions.len() < CAPACITY && self.questions.insert(question, objects).is_none()
    }

    /// Closes a question.
    pub fn close(&mut self, question: u64) {
        self.questions.remove(&question);
    }

    /// Returns the prefix and the notice of each running sync and mirror that concerns some objects. A sync that only
    /// waits for another one is omitted.
    pub fn running(&self, objects: &Objects, now: Duration) -> Vec<(&str, &Notice)> {
        let all = || {
            self.notices.iter().filter(|((known, _), posted)| known.overlap(objects) && is_alive(posted, now))
        };
        let is_represented = |objects: &Objects, notice: &Notice| {
            !notice.is_active
                && all().any(|((known, _), (other, _))| {
                    known == objects && other.is_active && other.target == notice.target
                })
        };
        let own = all().filter(|((known, _), (notice, _))| !is_represented(known, notice));
        own.map(|((known, _), (notice, _))| (known.1.as_str(), notice)).collect()
    }

    /// Describes the faults of the running syncs and mirrors.
    pub fn faults(&self, now: Duration) -> Vec<String> {
        let alive = self.notices.iter().filter(|(_, posted)| is_alive(posted, now));
        alive
            .filter_map(|((Objects(collection, _), _), (notice, _))| {
                Some(format!("the {} of {collection} is failing: {}", notice.kind, notice.fault.as_ref()?))
            })
            .collect()
    }

    /// Returns the last notice of the sync of exactly these objects, and its age.
    pub fn last_of_sync(&self, objects: &Objects, now: Duration) -> Option<(&Notice, Duration)> {
        let posted =
            self.notices.range((objects.clone(), 0)..=(objects.clone(), u64::MAX)).map(|(_, posted)| posted);
        let (notice, at) = posted
            .filter(|(notice, _)| notice.kind == "sync")
            .max_by_key(|(notice, at)| (notice.is_active, *at))?;
        Some((notice, now.saturating_sub(*at)))
    }
}

fn is_alive((notice, at): &(Notice, Duration), now: Duration) -> bool {
    now.saturating_sub(*at) < Duration::from_millis(notice.ttl_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_sync_waits_until_the_first_falls_silent() {
        let objects = |prefix: &str| Objects("twins".into(), prefix.into());
        let notice = |run, is_active| Notice {
            run,
            holder: format!("h{run}"),
            ttl_ms: 5000,
            is_active,
            ..Notice::default()
        };
        let at = Duration::from_secs;
        let mut board = Board::default();
        assert!(board.ask(9, objects("r7:state")));
        assert_eq!(board.post(objects("r7:"), notice(1, true), at(0)).unwrap().questions, [9]);
        let other = board.post(objects("r8:"), notice(3, true), at(0)).unwrap();
        assert!(other.rival.is_none() && other.questions.is_empty());
        assert_eq!(board.post(objects("r7:"), notice(2, false), at(4)).unwrap().rival.unwrap(), "h1");
        assert_eq!(board.running(&objects("r7"), at(4)), [("r7:", &notice(1, true))]);
        assert_eq!(board.post(objects("r7:"), notice(2, false), at(5)).unwrap().rival, None);
        assert_eq!(board.running(&objects(""), at(5)), [("r7:", &notice(2, false))]);
    }
}
