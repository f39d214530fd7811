//! Writes captured samples, with the same limits as plain puts and deletes.

use std::collections::HashSet;
use std::future::Future;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::limits::{check_encoding, within};
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::backlog::Place;
use super::sample::{DropReason, HeldSample};
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;
use crate::shard::quota::Quota;
use crate::state::{Command, Condition, Operation, Outcome, Step};

/// Maximum number of samples in one command.
const GROUP_SAMPLES: usize = 256;
/// Size in bytes at which a command takes no further samples.
const GROUP_BYTES: usize = 256 << 10;

/// What became of the samples of one round.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) stored: usize,
    /// The revisions of the resulting changes, ascending.
    pub(super) revisions: Vec<u64>,
    /// The samples to write again, newest first. None is older than a stored sample of its key.
    pub(super) failed: Vec<(Place, HeldSample)>,
    pub(super) dropped: Vec<DropReason>,
}

/// Samples of distinct keys that share a command.
type Group = Vec<(Place, HeldSample)>;

impl<R: Runtime> RequestHandler<R> {
    /// Writes samples in order, and waits for their outcomes until `give_up` completes.
    pub(super) async fn write_captured(
        &self,
        mut samples: Vec<(Place, HeldSample)>,
        give_up: impl Future<Output = ()>,
    ) -> Written {
        let mut written = Written::default();
        samples.retain(|(_, sample)| {
            self.admit_captured(sample).map_err(|why| written.dropped.push(why)).is_ok()
        });
        // A quota refuses a command as a whole.
        let has_quota = self.limits.borrow().quota != Quota::default();
        let groups = group(samples, if has_quota { 1 } else { GROUP_SAMPLES });
        let writes: FuturesOrdered<_> = groups.iter().map(|group| self.write(command(group))).collect();
        let mut outcomes: Vec<Result<Outcome, Refusal>> = writes.take_until(give_up).collect().await;
        outcomes.resize_with(groups.len(), || Err(Refusal::new(Code::Timeout, "the outcome is unknown")));
        let has_failures = outcomes.iter().any(Result::is_err);
        let mut stored_later: HashSet<ObjectKey> = HashSet::new();
        for (group, outcome) in groups.into_iter().zip(outcomes).rev() {
            let reason = match outcome {
                Ok(Outcome::Done(done)) => Ok(vec![done.revision]),
                Ok(Outcome::Txn(done)) => Ok(done.results.iter().map(|step| step.done.revision).collect()),
                Err(Refusal { code: Code::Quota, .. }) => Err(DropReason::Quota),
                Ok(_) => Err(DropReason::InvalidValue),
                Err(_) => Err(DropReason::Unavailable),
            };
            match reason {
                Ok(revisions) => {
                    written.stored += group.len();
                    written.revisions.extend(revisions);
                    if has_failures {
                        stored_later.extend(group.into_iter().map(|(_, sample)| sample.key));
                    }
                }
                Err(reason) => {
                    for (place, sample) in group.into_iter().rev() {
                        if reason == DropReason::Unavailable && !stored_later.contains(&sample.key) {
                            written.failed.push((place, sample));
                        } else {
                            written.dropped.push(reason);
                        }
                    }
                }
            }
        }
        written.revisions.sort_unstable();
        written
    }

    fn admit_captured(&self, sample: &HeldSample) -> Result<(), DropReason> {
        let Some(Value { payload, encoding, attachment }) = &sample.value else { return Ok(()) };
        let limit = self.limits.borrow().value_bytes;
        within("the value", payload.len().max(attachment.as_ref().map_or(0, |bytes| bytes.len())), limit)
            .and_then(|()| check_encoding(encoding))
            .map_err(|_| DropReason::InvalidValue)?;
        let command = Command { rid: None, operation: operation(sample) };
        self.check_disk_space(&command).map_err(|_| DropReason::DiskFull)?;
        self.check_quota(&command).map_err(|_| DropReason::Quota)
    }
}

/// Splits samples into consecutive groups. One transaction costs much less than a command for each sample.
fn group(samples: Vec<(Place, HeldSample)>, most: usize) -> Vec<Group> {
    let (mut groups, mut keys, mut bytes) = (Vec::<Group>::new(), HashSet::new(), 0);
    for (place, sample) in samples {
        if keys.len() >= most || bytes >= GROUP_BYTES || keys.contains(&sample.key) {
            keys.clear();
        }
        if keys.is_empty() {
            groups.push(Vec::new());
            bytes = 0;
        }
        keys.insert(sample.key.clone());
        bytes += sample.value.as_ref().map_or(0, Value::size);
        groups.last_mut().expect("a group was pushed for the first key").push((place, sample));
    }
    groups
}

fn command(group: &Group) -> Command {
    let step = |(_, sample): &(Place, HeldSample)| match sample.value.clone() {
        Some(value) => Step::Put { key: sample.key.clone(), value, ttl_ms: ttl_ms(sample) },
        None => Step::Delete { key: sample.key.clone() },
    };
    let operation = match group.as_slice() {
        [(_, sample)] => operation(sample),
        _ => Operation::Txn { checks: vec![], then: group.iter().map(step).collect(), otherwise: vec![] },
    };
    Command { rid: None, operation }
}

fn operation(sample: &HeldSample) -> Operation {
    let key = sample.key.clone();
    match sample.value.clone() {
        Some(value) => Operation::Put { key, value, ttl_ms: ttl_ms(sample), condition: Condition::None },
        None => Operation::Delete { key, if_revision: None },
    }
}

fn ttl_ms(sample: &HeldSample) -> Option<u64> {
    sample.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}
