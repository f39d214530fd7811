//! Decides whether a command may have overtaken a sample on its way to the serving replica. All times are uptimes.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey};

use super::sample::{Arrival, HOLD};
use crate::ntp::unix_us;

/// A younger timestamp shows no delay, because clocks differ and a put may follow the reply to a command at once.
const SHORTEST_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of keys. Beyond it, a command counts for all keys.
const MAX_KEYS: usize = 1 << 17;

/// Returns when a sample was sent, if its timestamp shows a delay.
pub(super) fn sent(arrival: Arrival, timestamp: Option<u64>) -> Option<Duration> {
    let age = Duration::from_micros(unix_us(arrival.wall.saturating_sub(timestamp?)));
    (age >= SHORTEST_DELAY).then(|| arrival.uptime.saturating_sub(age))
}

/// When each key last received a command, for at least [`HOLD`].
#[derive(Debug, Default)]
pub(super) struct RecentCommands {
    /// By the hash of the key.
    times: HashMap<u64, Duration>,
    /// The last command that did not fit.
    unknown: Option<Duration>,
    latest: Option<Duration>,
    pruned: Duration,
}

impl RecentCommands {
    pub(super) fn add(&mut self, key: &ObjectKey, now: Duration) {
        self.latest = Some(now);
        if now >= self.pruned + HOLD / 4 {
            self.pruned = now;
            self.times.retain(|_, time| *time + HOLD >= now);
            self.times.shrink_to(2 * self.times.len());
        }
        if self.times.len() < MAX_KEYS {
            self.times.insert(hash(&key.object, key.entry.as_ref()), now);
        } else {
            self.unknown = Some(now);
        }
    }

    /// Returns the last command on a key, unless it is too old to have overtaken a sample that arrived at this time. One
    /// on an object concerns its entries too.
    pub(super) fn last(&self, key: &ObjectKey, arrived: Duration) -> Option<Duration> {
        let is_recent = |time: &Duration| *time + HOLD >= arrived;
        self.latest.filter(is_recent)?;
        let times =
            [key.entry.as_ref(), None].map(|entry| self.times.get(&hash(&key.object, entry)).copied());
        times.into_iter().chain([self.unknown]).max()?.filter(is_recent)
    }
}

fn hash(object: &ObjectId, entry: Option<&EntryName>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((object, entry))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::ntp64;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn only_an_old_timestamp_shows_a_delay() {
        let arrival = Arrival { uptime: seconds(100), wall: ntp64(seconds(5_000)) };
        for (timestamp, expected) in [
            (None, None),
            (Some(5_000), None),
            (Some(9_000), None),
            (Some(4_997), Some(97)),
            (Some(0), Some(0)),
        ] {
            assert_eq!(
                sent(arrival, timestamp.map(seconds).map(ntp64)),
                expected.map(seconds),
                "{timestamp:?}"
            );
        }
    }

    #[test]
    fn a_command_concerns_its_key_and_its_entries_until_it_is_forgotten() {
        let key = |text: &str| text.parse::<ObjectKey>().unwrap();
        let mut commands = RecentCommands::default();
        commands.add(&key("robot"), seconds(1));
        commands.add(&key("door/lock"), seconds(2));
        let last = |commands: &RecentCommands, arrived| {
            let keys = ["robot", "robot/arm", "door", "door/lock"];
            keys.map(|it| commands.last(&key(it), seconds(arrived)).map(|time| time.as_secs()))
        };
        assert_eq!(last(&commands, 3), [Some(1), Some(1), None, Some(2)]);
        assert_eq!(last(&commands, 32), [None, None, None, Some(2)]);

        commands.add(&key("other"), seconds(60));
        assert_eq!((last(&commands, 60), commands.times.len()), ([None; 4], 1));
        (0..MAX_KEYS).for_each(|number| commands.add(&key(&number.to_string()), seconds(60)));
        assert_eq!((last(&commands, 60), commands.times.len()), ([Some(60); 4], MAX_KEYS));
    }
}
