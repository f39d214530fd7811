//! The last events that a node has observed. They are kept in memory, so the timeline of the cluster reaches back as far
//! as that of its longest running node.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Number of events that are kept.
const EVENTS: usize = 200;
/// Equal events that different nodes observe within this time are the same event.
const SAME_EVENT_MS: u64 = 10_000;

/// What an event concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Node,
    Collection,
    Leader,
    Problem,
    Resolved,
    /// A kind of a later version.
    #[serde(other)]
    Other,
}

/// An event has an age instead of a time, because the clocks of the nodes may differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    age_ms: u64,
    kind: Kind,
    message: String,
    seen_by: Vec<String>,
}

/// Events with the uptime at which they were observed, newest first.
#[derive(Debug, Default)]
pub(crate) struct Timeline(VecDeque<(Duration, Kind, String)>);

impl Timeline {
    pub(crate) fn record(&mut self, now: Duration, events: Vec<(Kind, String)>) {
        events.into_iter().for_each(|(kind, message)| self.0.push_front((now, kind, message)));
        self.0.truncate(EVENTS);
    }

    pub(crate) fn events(&self, node: &str, now: Duration) -> Vec<Event> {
        let event = |(at, kind, message)| Event {
            age_ms: now.saturating_sub(at).as_millis() as u64,
            kind,
            message,
            seen_by: vec![node.to_owned()],
        };
        self.0.iter().cloned().map(event).collect()
    }
}

/// Merges the events of several nodes, newest first.
pub(crate) fn merge(mut events: Vec<Event>) -> Vec<Event> {
    events.sort_by_key(|event| event.age_ms);
    let mut merged: Vec<Event> = Vec::new();
    for event in events.into_iter().rev() {
        let mut recent =
            merged.iter_mut().rev().take_while(|known| known.age_ms - event.age_ms <= SAME_EVENT_MS);
        match recent.find(|known| (known.kind, &known.message) == (event.kind, &event.message)) {
            Some(known) if !event.seen_by.iter().any(|node| known.seen_by.contains(node)) => {
                known.seen_by.extend(event.seen_by);
                known.seen_by.sort();
            }
            _ => merged.push(event),
        }
    }
    merged.into_iter().rev().take(EVENTS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_listed_once_for_all_nodes_but_again_when_it_recurs() {
        let seen = |node, seconds: &[u64]| {
            let mut timeline = Timeline::default();
            for second in seconds {
                timeline.record(Duration::from_secs(*second), vec![(Kind::Node, "c disconnected".into())]);
            }
            timeline.events(node, Duration::from_secs(100))
        };
        let merged = merge([seen("a", &[1, 5]), seen("b", &[2, 90])].concat());
        let shown = merged.iter().map(|event| format!("{} {}", event.age_ms, event.seen_by.concat()));
        assert_eq!(Vec::from_iter(shown), ["10000 b", "95000 a", "99000 ab"]);
        assert_eq!(seen("a", &[1; 1000]).len(), EVENTS);
    }
}
