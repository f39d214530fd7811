//! Logs why the node is not ready, so that the log explains a stalled rollout.

use std::time::Duration;

use crate::health::checks::Check;
use crate::process::pressure::pressure;

/// Nothing is logged if the node becomes ready again within this time.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// Interval at which the reasons are logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of reasons per log line.
const MAX_REASONS: usize = 5;

/// What to log after the checks.
#[derive(Debug, PartialEq, Eq)]
enum Entry {
    NotReady,
    ReadyAgain,
}

/// Decides what to log.
#[derive(Debug, Default)]
pub(crate) struct ReadinessLog {
    /// Since when the node has not been ready.
    since: Option<Duration>,
    /// The time of the last warning, and the names of the checks that failed then.
    warned: Option<(Duration, Vec<&'static str>)>,
}

impl ReadinessLog {
    /// Logs what is due, given the checks that fail now.
    pub(crate) fn update(&mut self, failing: &[Check], now: Duration) {
        match self.note(failing.iter().map(|check| check.name).collect(), now) {
            Some(Entry::NotReady) => {
                let reasons = failing.iter().flat_map(|check| &check.failures).take(MAX_REASONS);
                let reasons: Vec<&str> = reasons.map(String::as_str).collect();
                tracing::warn!(reasons = reasons.join("; "), pressure = pressure(), "not ready");
            }
            Some(Entry::ReadyAgain) => tracing::info!("ready again"),
            None => {}
        }
    }

    fn note(&mut self, failing: Vec<&'static str>, now: Duration) -> Option<Entry> {
        if failing.is_empty() {
            self.since = None;
            return self.warned.take().map(|_| Entry::ReadyAgain);
        }
        let due = match &self.warned {
            Some((at, known)) if *known == failing => *at + LOG_INTERVAL,
            _ => *self.since.get_or_insert(now) + LOG_AFTER,
        };
        if now < due {
            return None;
        }
        self.warned = Some((now, failing));
        Some(Entry::NotReady)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_failure_is_logged_when_it_begins_changes_lasts_and_ends() {
        let mut log = ReadinessLog::default();
        for (second, failing, entry) in [
            (0, Some("disk"), None),
            (4, None, None),
            (6, Some("disk"), None),
            (11, Some("disk"), Some(Entry::NotReady)),
            (12, Some("log"), Some(Entry::NotReady)),
            (71, Some("log"), None),
            (72, Some("log"), Some(Entry::NotReady)),
            (73, None, Some(Entry::ReadyAgain)),
            (74, None, None),
        ] {
            assert_eq!(
                log.note(failing.into_iter().collect(), Duration::from_secs(second)),
                entry,
                "{second}"
            );
        }
    }
}
