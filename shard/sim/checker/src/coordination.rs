//! What clients observe of locks, work queues and merges, and the checks that need nothing else.
//!
//! The simulation and `odgm-torture` record the same observations. Times are nanoseconds since the start of the
//! history.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// An observation of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Observation {
    /// A lock was granted.
    Held(Held),
    /// An item was put into a queue. No other put uses its name.
    Produced(Write),
    /// A worker deleted an item under the condition of its claim. Refused attempts are not recorded.
    Finished(Write),
    /// A worker claimed an item.
    Claimed(Attempt),
    /// A worker's report of a failure was acknowledged. The time is the earliest at which the item may return.
    Failed(Attempt),
    /// A command was acknowledged as the last write of a captured key, after its samples had been stored.
    Overwritten {
        /// The name of the object.
        object: String,
        /// The value; `None` after a delete.
        value: Option<String>,
    },
    /// The producers have stopped, and the workers have finished all that they could claim.
    Drained,
    /// A field was merged into a document. No other merge sets or removes it.
    Merged {
        /// The document.
        write: Write,
        /// The field, as returned by [`patch`].
        field: String,
    },
    /// A document was read after all merges.
    Read {
        /// The name of the document.
        object: String,
        /// Its fields, as returned by [`fields`].
        fields: BTreeSet<String>,
    },
}

/// The time in which a client held a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The name of the lock.
    pub lock: String,
    /// The client's id.
    pub client: u64,
    /// The fencing token.
    pub token: u64,
    /// When the client first requested the lock.
    pub called: u64,
    /// When the client received the grant.
    pub granted: u64,
    /// Until when the client could rely on the lock: the end of its lease, or the start of its release.
    pub until: u64,
}

/// An attempt at an item of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The name of the item.
    pub object: String,
    /// The number of the attempt, as the claim reported it.
    pub number: u64,
    /// When the client received the claim.
    pub time: u64,
}

/// A change of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The name of the object.
    pub object: String,
    /// The client's id.
    pub client: u64,
    /// `false` if the outcome is unknown.
    pub acknowledged: bool,
}

/// Returns a merge patch that adds one field below a member that the client's other patches share, and the name
/// of that field.
pub fn patch(client: u64, count: u64) -> (String, String) {
    (format!(r#"{{"{client}":{{"{count}":1}}}}"#), format!("{client}/{count}"))
}

/// Returns the fields of a document that was built by [`patch`]. Any other value has none.
pub fn fields(document: &[u8]) -> BTreeSet<String> {
    let clients: BTreeMap<String, BTreeMap<String, u64>> =
        serde_json::from_slice(document).unwrap_or_default();
    let of_clients = clients
        .iter()
        .flat_map(|(client, counts)| counts.keys().map(move |count| format!("{client}/{count}")));
    of_clients.collect()
}

/// Returns the number of grants, finished items and merged fields.
pub fn count<'a>(history: impl IntoIterator<Item = &'a Observation>) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for observation in history {
        let name = match observation {
            Observation::Held(_) => "locks granted",
            Observation::Finished(write) if write.acknowledged => "items finished",
            Observation::Merged { write, .. } if write.acknowledged => "fields merged",
            Observation::Failed(_) => "attempts failed",
            Observation::Overwritten { .. } => "samples overwritten",
            _ => continue,
        };
        *counts.entry(name).or_default() += 1;
    }
    counts
}

/// Runs all checks, and returns the violations.
pub fn check(history: &[Observation]) -> Vec<String> {
    [tokens, leases, finished_once, none_lost, attempts, merges]
        .iter()
        .flat_map(|check| check(history))
        .collect()
}

/// A lock that is requested after another grant has a greater token, and no token is granted twice.
pub fn tokens(history: &[Observation]) -> Vec<String> {
    let mut violations = Vec::new();
    for holders in holders_by_token(history) {
        let repeated = holders.windows(2).filter(|pair| pair[0].token == pair[1].token);
        violations
            .extend(repeated.map(|pair| format!("{:?} and {:?} have the same token", pair[0], pair[1])));
        let decreased = granted_before(&holders, |held| held.called);
        violations.extend(decreased.map(|(low, high)| format!("{low:?} has a lower token than {high:?}")));
    }
    violations
}

/// A lock is granted only after the previous holders have stopped relying on it.
pub fn leases(history: &[Observation]) -> Vec<String> {
    let mut violations = Vec::new();
    for holders in holders_by_token(history) {
        let overlapping = granted_before(&holders, |held| held.until);
        violations.extend(overlapping.map(|(first, next)| format!("two holders: {first:?} and {next:?}")));
    }
    violations
}

/// At most one worker is told that it finished an item, and only items that were produced are finished.
pub fn finished_once(history: &[Observation]) -> Vec<String> {
    let produced: BTreeSet<_> = produced(history).map(|write| &write.object).collect();
    let (is_complete, mut finishers, mut violations) = (is_drained(history), BTreeMap::new(), Vec::new());
    for Write { object, client, .. } in finished(history).filter(|write| write.acknowledged) {
        if let Some(other) = finishers.insert(object, client) {
            violations.push(format!("{object} was finished by client {other} and by client {client}"));
        } else if is_complete && !produced.contains(object) {
            violations.push(format!("{object} was finished but never produced"));
        }
    }
    violations
}

/// Once the queues are drained, every acknowledged item was finished, or may have been.
pub fn none_lost(history: &[Observation]) -> Vec<String> {
    if !is_drained(history) {
        return Vec::new();
    }
    let finished: BTreeSet<_> = finished(history).map(|write| &write.object).collect();
    let lost = produced(history).filter(|write| write.acknowledged && !finished.contains(&write.object));
    lost.map(|write| format!("{} was produced but never finished", write.object)).collect()
}

/// An attempt fails at most once, and no later one starts before its delay has passed.
fn attempts(history: &[Observation]) -> Vec<String> {
    let (mut failed, mut violations) = (BTreeMap::new(), Vec::new());
    for observation in history {
        if let Observation::Failed(attempt) = observation
            && failed.insert((&attempt.object, attempt.number + 1), attempt.time).is_some()
        {
            violations.push(format!("{attempt:?} failed twice"));
        }
    }
    for observation in history {
        if let Observation::Claimed(attempt) = observation
            && let Some(earliest) =
                failed.get(&(&attempt.object, attempt.number)).filter(|earliest| attempt.time < **earliest)
        {
            violations.push(format!("{attempt:?} began before {earliest}"));
        }
    }
    violations
}

/// A document has every acknowledged field, and no field that nobody merged.
pub fn merges(history: &[Observation]) -> Vec<String> {
    let mut merged: BTreeMap<&String, BTreeMap<&String, bool>> = BTreeMap::new();
    let mut violations = Vec::new();
    for observation in history {
        match observation {
            Observation::Merged { write, field } => {
                merged.entry(&write.object).or_default().insert(field, write.acknowledged);
            }
            Observation::Read { object, fields } => {
                let merged = merged.entry(object).or_default();
                let lost = merged.iter().filter(|(field, sure)| **sure && !fields.contains(**field));
                violations.extend(lost.map(|(field, _)| format!("{object} lost the merged field {field}")));
                let foreign = fields.iter().filter(|field| !merged.contains_key(field));
                violations.extend(foreign.map(|field| format!("{object} has {field}, which nobody merged")));
            }
            _ => {}
        }
    }
    violations
}

/// Returns the holders of each lock, in the order of their tokens.
fn holders_by_token(history: &[Observation]) -> impl Iterator<Item = Vec<&Held>> {
    let mut locks: BTreeMap<&String, Vec<&Held>> = BTreeMap::new();
    for observation in history {
        if let Observation::Held(held) = observation {
            locks.entry(&held.lock).or_default().push(held);
        }
    }
    locks.values_mut().for_each(|holders| holders.sort_by_key(|held| held.token));
    locks.into_values()
}

/// Returns the pairs in which the second holder was granted the lock before `time` of a holder with a lower token.
fn granted_before<'a>(
    holders: &[&'a Held],
    time: fn(&Held) -> u64,
) -> impl Iterator<Item = (&'a Held, &'a Held)> {
    let mut latest: Option<&Held> = None;
    holders.iter().filter_map(move |held| {
        let earlier = latest.filter(|latest| held.granted < time(latest));
        latest = latest.filter(|latest| time(latest) > time(held)).or(Some(*held));
        Some((earlier?, *held))
    })
}

fn produced(history: &[Observation]) -> impl Iterator<Item = &Write> {
    history.iter().filter_map(|seen| if let Observation::Produced(write) = seen { Some(write) } else { None })
}

fn finished(history: &[Observation]) -> impl Iterator<Item = &Write> {
    history.iter().filter_map(|seen| if let Observation::Finished(write) = seen { Some(write) } else { None })
}

fn is_drained(history: &[Observation]) -> bool {
    history.contains(&Observation::Drained)
}
