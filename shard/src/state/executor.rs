//! The executor runs one operation on an overlay: it checks the conditions, assigns revisions and collects
//! the changes.

mod keys;
mod removal;
mod transaction;
mod upkeep;

use bytes::Bytes;

use super::counters::Counters;
use super::deletion::RemovalBudget;
use super::index::StoredSettings;
use super::layout::Head;
use super::overlay::Overlay;
use crate::Result;
use crate::object::{ObjectId, ObjectKey, Value};
use crate::state::{Change, Condition, Done, Operation, Outcome, Refusal, Share};

/// Runs commands over an overlay, taking revisions and commit times from the counters.
pub(crate) struct Executor<'run, 'view> {
    pub(crate) overlay: &'run mut Overlay<'view>,
    pub(crate) counters: &'run mut Counters,
    pub(crate) settings: &'run mut StoredSettings,
    pub(crate) changes: &'run mut Vec<Change>,
    /// The time from which a time to live counts, in Unix milliseconds.
    pub(crate) now_ms: u64,
}

/// A success, or a rejection that changed nothing.
type Tried<T> = Result<std::result::Result<T, Refusal>>;

impl Executor<'_, '_> {
    /// Runs one command. A rejected command changes nothing.
    pub(crate) fn command(&mut self, operation: Operation) -> Result<Outcome> {
        let share = self.counters.limits.map(|limits| limits.share).unwrap_or_default();
        let is_limited = share != Share::default() && operation.may_add();
        // Other commands are rejected before their first change, so they need no rollback.
        if !is_limited && !matches!(operation, Operation::Txn { .. }) {
            return self.operation(operation);
        }
        let (before, changes) = (*self.counters, self.changes.len());
        self.overlay.begin();
        let mut outcome = self.operation(operation)?;
        if !matches!(outcome, Outcome::Refused(_))
            && let Some(exceeded) = share.exceeded(before.usage, self.counters.usage)
        {
            outcome = Outcome::Refused(Refusal::Quota(exceeded));
        }
        if matches!(outcome, Outcome::Refused(_)) {
            self.overlay.roll_back();
            self.changes.truncate(changes);
            *self.counters = before;
        } else {
            self.overlay.keep();
        }
        Ok(outcome)
    }

    fn operation(&mut self, operation: Operation) -> Result<Outcome> {
        let tried = match operation {
            Operation::Put { key, value, ttl_ms, condition } => match self.refuse_put(&key, &condition)? {
                Some(refusal) => Err(refusal),
                None => Ok(self.put(key, value, ttl_ms)?),
            },
            Operation::Delete { key, if_revision } => {
                match self.refuse_revision(&key.object, if_revision)? {
                    Some(refusal) => Err(refusal),
                    None => Ok(self.delete(key)?),
                }
            }
            Operation::Increment { key, by } => self.increment(key, by)?,
            Operation::Touch { key, ttl_ms } => self.touch(key, ttl_ms)?,
            Operation::Upkeep(upkeep) => Ok(self.upkeep(upkeep)?),
            Operation::Txn { checks, then, otherwise } => {
                return Ok(match self.transaction(&checks, then, otherwise)? {
                    Ok(done) => Outcome::Txn(done),
                    Err(refusal) => Outcome::Refused(refusal),
                });
            }
        };
        Ok(match tried {
            Ok(done) => Outcome::Done(done),
            Err(refusal) => Outcome::Refused(refusal),
        })
    }

    fn refuse_revision(&mut self, object: &ObjectId, wanted: Option<u64>) -> Result<Option<Refusal>> {
        let Some(wanted) = wanted else { return Ok(None) };
        let revision = self.overlay.head(object)?.map_or(0, |head| head.revision);
        Ok((revision != wanted).then_some(Refusal::Conflict { revision }))
    }

    fn refuse_put(&mut self, key: &ObjectKey, condition: &Condition) -> Result<Option<Refusal>> {
        match condition {
            Condition::None => Ok(None),
            Condition::Revision(wanted) => self.refuse_revision(&key.object, Some(*wanted)),
            Condition::Absent if self.has_value(key)? => {
                let revision = self.overlay.head(&key.object)?.map_or(0, |head| head.revision);
                Ok(Some(Refusal::Exists { revision }))
            }
            Condition::Present if !self.has_value(key)? => {
                let entries = self.overlay.head(&key.object)?.map_or(0, |head| head.entries);
                Ok(Some(Refusal::NotFound { entries }))
            }
            Condition::Absent | Condition::Present => Ok(None),
        }
    }

    /// Returns whether a key has a value. For an object's own value the head suffices, so the value is not
    /// read.
    fn has_value(&mut self, key: &ObjectKey) -> Result<bool> {
        match (self.overlay.head(&key.object)?, &key.entry) {
            (None, _) => Ok(false),
            (Some(head), None) => Ok(head.has_value),
            (Some(head), Some(_)) if head.entries == 0 => Ok(false),
            (Some(_), Some(_)) => Ok(self.overlay.value(key)?.is_some()),
        }
    }

    /// Returns the deadline of a key, or 0 for none. Reads an entry only if its object has expiring entries.
    fn deadline(&mut self, key: &ObjectKey) -> Result<u64> {
        Ok(match (self.overlay.head(&key.object)?, &key.entry) {
            (None, _) => 0,
            (Some(head), None) => head.expires_unix_ms,
            (Some(head), Some(_)) if head.expiring_entries == 0 => 0,
            (Some(_), Some(_)) => self.overlay.value(key)?.map_or(0, |stored| stored.expires_unix_ms),
        })
    }

    /// Converts a time to live to a deadline.
    fn expires(&self, ttl_ms: Option<u64>) -> u64 {
        ttl_ms.map_or(0, |ttl_ms| self.now_ms.saturating_add(ttl_ms))
    }

    fn put(&mut self, key: ObjectKey, value: Value, ttl_ms: Option<u64>) -> Result<Done> {
        self.set(key, value, self.expires(ttl_ms))
    }

    fn touch(&mut self, key: ObjectKey, ttl_ms: Option<u64>) -> Tried<Done> {
        let Some(stored) = self.overlay.value(&key)? else {
            let entries = self.overlay.head(&key.object)?.map_or(0, |head| head.entries);
            return Ok(Err(Refusal::NotFound { entries }));
        };
        let value = stored.value.clone();
        Ok(Ok(self.set(key, value, self.expires(ttl_ms))?))
    }

    fn delete(&mut self, key: ObjectKey) -> Result<Done> {
        let before = self.overlay.head(&key.object)?;
        let mut last = None;
        match (before, &key.entry, self.overlay.removal_budget) {
            (None, ..) => {}
            (Some(_), Some(_), _) => {
                if self.has_value(&key)? {
                    last = Some(self.remove(key)?);
                }
            }
            (Some(head), None, Some(mut budget)) if head.entries > 0 && !self.overlay.leaves_entries => {
                last = self.delete_in_steps(&key.object, head, &mut budget)?;
                self.overlay.removal_budget = Some(budget);
            }
            (Some(head), None, budget) => {
                if head.entries > 0 {
                    let mut left = budget.unwrap_or(RemovalBudget::UNLIMITED);
                    for (entry, _) in self.overlay.entry_rows(&key.object, None, &mut left)?.0 {
                        last = Some(self.remove(entry)?);
                    }
                    self.overlay.removal_budget = budget.and(Some(left));
                }
                if head.has_value {
                    last = Some(self.remove(key)?);
                }
            }
        }
        Ok(last.unwrap_or_else(|| self.nothing_done(before)))
    }

    /// Returns the result of a command that changed nothing: the object's metadata, or the partition's
    /// revision if the object does not exist.
    fn nothing_done(&self, head: Option<Head>) -> Done {
        Done {
            revision: head.map_or(self.counters.revision, |head| head.revision),
            created_revision: head.map_or(0, |head| head.created_revision),
            version: head.map_or(0, |head| head.version),
            expires_unix_ms: 0,
            time: self.counters.commit_time.max(self.counters.log_time),
            value: None,
        }
    }

    fn increment(&mut self, key: ObjectKey, by: i64) -> Tried<Done> {
        let present = self.overlay.value(&key)?;
        let (number, encoding, attachment, expires_unix_ms) = match present {
            None => (Some(0), "text/plain".to_owned(), None, 0),
            Some(stored) => {
                let text = std::str::from_utf8(&stored.value.payload).ok();
                let number = text.and_then(|text| text.parse::<i64>().ok());
                let value = &stored.value;
                (number, value.encoding.clone(), value.attachment.clone(), stored.expires_unix_ms)
            }
        };
        let bad = |reason: String| Ok(Err(Refusal::BadIncrement { reason }));
        let Some(number) = number else {
            return bad("the value is not a decimal integer from -2^63 to 2^63-1".to_owned());
        };
        let Some(sum) = number.checked_add(by) else {
            return bad(format!("{number} + {by} is not within -2^63 to 2^63-1"));
        };
        let payload = Bytes::from(sum.to_string());
        let value = Value { payload: payload.clone(), encoding, attachment };
        let done = self.set(key, value, expires_unix_ms)?;
        Ok(Ok(Done { value: Some(payload), ..done }))
    }
}
