//! Writes captured samples, with the same limits as plain puts and deletes.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::limits::{check_encoding, within};
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::backlog::{Number, Taken};
use super::inbox::CaptureInbox;
use super::sample::DropReason;
use super::withdrawn::{Marker, withdrawal};
use crate::cluster::capture::Capture;
use crate::cluster::program::OUTDATED_VALUES;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;
use crate::shard::quota::Quota;
use crate::state::{Command, Condition, Operation, Outcome, Step, Upkeep};

/// Maximum number of samples in one command.
const GROUP_SAMPLES: usize = 256;
/// Size in bytes at which a command takes no further samples.
const GROUP_BYTES: usize = 256 << 10;
/// How long a sample that does not fit on the disk waits for a hand-over, after which the successor stores it.
const AWAIT_SUCCESSOR: Duration = Duration::from_secs(2);

/// What became of the samples of one round.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) stored: usize,
    /// The samples that were stored, or dropped without an effect on the stored value.
    pub(super) settled: Vec<Number>,
    /// The samples to write again. None is older than a stored sample of its key.
    pub(super) failed: Vec<Number>,
    pub(super) dropped: Vec<DropReason>,
    /// The samples that cannot be stored, although they outdate the stored value.
    pub(super) rejected: Vec<(Number, DropReason)>,
}

impl Written {
    fn drop(&mut self, number: Number, reason: DropReason) {
        self.settled.push(number);
        self.dropped.push(reason);
    }
}

/// Samples of distinct keys that share a command.
type Group = Vec<Taken>;

impl<R: Runtime> RequestHandler<R> {
    /// Writes samples in order, and waits for their outcomes until `give_up` completes.
    pub(super) async fn write_captured(
        &self,
        mut samples: Vec<Taken>,
        is_marked: bool,
        give_up: impl Future<Output = ()>,
    ) -> Written {
        let mut written = Written::default();
        let can_wait = |reason, arrived: Duration| match reason {
            DropReason::DiskFull => R::uptime() < arrived + AWAIT_SUCCESSOR && self.state.has_successor(),
            _ => reason == DropReason::Unavailable,
        };
        samples.retain(|Taken { number, step, dropped, arrived, .. }| {
            if !written.failed.is_empty() {
                written.failed.push(*number);
                return false;
            }
            match self.admit_captured(step).err().or(*dropped) {
                None => return true,
                Some(DropReason::DiskFull) if can_wait(DropReason::DiskFull, *arrived) => {
                    written.failed.push(*number)
                }
                Some(DropReason::Standby) => written.drop(*number, DropReason::Standby),
                Some(reason) => written.rejected.push((*number, reason)),
            }
            false
        });
        // A quota refuses a command as a whole.
        let has_quota = self.limits.borrow().quota != Quota::default();
        let groups = group(samples, if has_quota { 1 } else { GROUP_SAMPLES });
        let writes: FuturesOrdered<_> =
            groups.iter().map(|group| self.write_now(command(group, is_marked), R::uptime())).collect();
        let mut outcomes: Vec<Result<Outcome, Refusal>> = writes.take_until(give_up).collect().await;
        outcomes.resize_with(groups.len(), || Err(Refusal::new(Code::Timeout, "the outcome is unknown")));
        let has_failures = outcomes.iter().any(Result::is_err);
        let mut stored_later: HashSet<ObjectKey> = HashSet::new();
        for (group, outcome) in groups.into_iter().zip(outcomes).rev() {
            let reason = match outcome {
                Ok(Outcome::Txn(done)) if is_marked => Ok(done.results.len()),
                Ok(Outcome::Done(_) | Outcome::Txn(_)) => Ok(0),
                Err(Refusal { code: Code::Quota, .. }) => Err(DropReason::Quota),
                Err(Refusal { code: Code::ReadOnly, facts, .. }) if !facts.contains_key("standby") => {
                    Err(DropReason::DiskFull)
                }
                Ok(_) => Err(DropReason::InvalidValue),
                Err(_) => Err(DropReason::Unavailable),
            };
            match reason {
                Ok(rejected) => {
                    written.stored += group.len() - rejected;
                    written.dropped.extend(std::iter::repeat_n(DropReason::InvalidValue, rejected));
                    written.settled.extend(group.iter().map(|sample| sample.number));
                    if has_failures {
                        stored_later.extend(group.into_iter().map(|sample| sample.step.key().clone()));
                    }
                }
                Err(reason) => {
                    for Taken { number, step, arrived, .. } in group.into_iter().rev() {
                        if can_wait(reason, arrived) && !stored_later.contains(step.key()) {
                            written.failed.push(number);
                        } else if matches!(reason, DropReason::Quota | DropReason::DiskFull) {
                            written.rejected.push((number, reason));
                        } else {
                            written.drop(number, reason);
                        }
                    }
                }
            }
        }
        written
    }

    /// Withdraws the values that the rejected samples of a round outdate, and settles these samples.
    pub(super) async fn withdraw_outdated(
        &self,
        inbox: &CaptureInbox,
        written: &mut Written,
        give_up: impl Future<Output = ()>,
    ) {
        let mut newest = Vec::new();
        for (number, reason) in std::mem::take(&mut written.rejected) {
            let key =
                inbox.lock().backlog.key_if_last(number).filter(|(key, _)| !inbox.withdrawn.contains(key));
            match key.and_then(|key| Some((inbox.capture_of(&key.0)?.0, key))) {
                // An older sample that is written again must not follow the withdrawal.
                Some(_) if !written.failed.is_empty() => written.failed.push(number),
                Some((capture, key)) => newest.push((number, reason, capture, key)),
                None => written.drop(number, reason),
            }
        }
        if newest.is_empty() {
            return;
        }
        let (state, now) = (self.state.clone(), R::wall_clock());
        let planned = R::blocking(move || {
            let view = state.view();
            let plan = |(number, reason, capture, (key, time)): (_, _, Arc<Capture>, _)| {
                (number, reason, withdrawal(&view, &capture, &key, time, now), key)
            };
            newest.into_iter().map(plan).collect::<Vec<_>>()
        });
        let (mut steps, mut hidden, mut keys) = (Vec::new(), Vec::new(), Vec::new());
        for (number, reason, step, key) in planned.await {
            match step {
                Ok(None) => {
                    written.drop(number, reason);
                    if inbox.capture_of(&key).is_some_and(|(_, name)| inbox.earlier_key(&name).is_some()) {
                        inbox.withdrawn.note_dropped(key, now);
                    }
                }
                Ok(Some(marker)) if reason != DropReason::Throttled => {
                    match marker {
                        Marker::Hidden(time) => hidden.push((key.clone(), time)),
                        Marker::Entry(step) => steps.push(Taken {
                            number,
                            step,
                            is_expanded: false,
                            dropped: None,
                            arrived: R::uptime(),
                            is_unordered: false,
                            may_hide_command: false,
                            command: None,
                        }),
                    }
                    keys.push((number, reason, key));
                }
                _ => written.failed.push(number),
            }
        }
        // A collection has only one kind of marks. If they are rejected too, only this replica knows of them.
        let failed = if hidden.is_empty() {
            self.write_captured(steps, inbox.marks_samples(), give_up).await.failed
        } else {
            let groups = hidden
                .chunks(GROUP_SAMPLES)
                .filter(|_| self.formats.load(Ordering::Relaxed) >= OUTDATED_VALUES);
            let mark = |values: &[_]| Command {
                rid: None,
                operation: Operation::Upkeep(Upkeep::MarkOutdated(values.to_vec())),
            };
            let writes: FuturesOrdered<_> = groups.map(|values| self.state.write(mark(values))).collect();
            writes.take_until(give_up).count().await;
            Vec::new()
        };
        for (number, reason, key) in keys {
            if failed.contains(&number) {
                written.failed.push(number);
            } else {
                written.drop(number, reason);
                inbox.withdrawn.insert(key, reason);
            }
        }
    }

    pub(super) fn admit_captured(&self, sample: &Step) -> Result<(), DropReason> {
        let command = Command { rid: None, operation: operation(sample) };
        self.check_writer(&command.operation).map_err(|_| DropReason::Standby)?;
        let Step::Put { value: Value { payload, encoding, attachment }, .. } = sample else { return Ok(()) };
        let limit = self.limits.borrow().value_bytes;
        within("the value", payload.len().max(attachment.as_ref().map_or(0, |bytes| bytes.len())), limit)
            .and_then(|()| check_encoding(encoding))
            .map_err(|_| DropReason::InvalidValue)?;
        self.check_disk_space(&command).map_err(|_| DropReason::DiskFull)?;
        self.check_quota(&command).map_err(|refused| match refused.code {
            Code::Busy => DropReason::Throttled,
            _ => DropReason::Quota,
        })
    }
}

/// Splits samples into consecutive groups. One transaction costs much less than a command for each sample.
fn group(samples: Vec<Taken>, most: usize) -> Vec<Group> {
    let (mut groups, mut keys, mut bytes) = (Vec::<Group>::new(), HashSet::new(), 0);
    for sample in samples {
        let is_other_kind = groups.last().is_some_and(|last| last[0].is_expanded != sample.is_expanded);
        if is_other_kind || keys.len() >= most || bytes >= GROUP_BYTES || keys.contains(sample.step.key()) {
            keys.clear();
        }
        if keys.is_empty() {
            groups.push(Vec::new());
            bytes = 0;
        }
        keys.insert(sample.step.key().clone());
        bytes += if let Step::Put { value, .. } = &sample.step { value.size() } else { 0 };
        groups.last_mut().expect("a group was pushed for the first key").push(sample);
    }
    groups
}

fn command(group: &Group, is_marked: bool) -> Command {
    let steps = || group.iter().map(|sample| sample.step.clone()).collect();
    let operation = match group.as_slice() {
        [first, ..] if is_marked && first.is_expanded => Operation::CaptureWildcard(steps()),
        _ if is_marked => Operation::Capture(steps()),
        [sample] => operation(&sample.step),
        _ => Operation::Txn { checks: vec![], then: steps(), otherwise: vec![] },
    };
    Command { rid: None, operation }
}

fn operation(sample: &Step) -> Operation {
    Operation::conditional(sample.clone(), Condition::None)
}
