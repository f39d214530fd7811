//! The steps that derive a new value from the stored one.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, Value};

use super::{Executor, Tried};
use crate::Result;
use crate::state::{Done, Refusal, merge_patch, outdated};

impl Executor<'_, '_> {
    pub(super) fn touch(&mut self, key: ObjectKey, ttl_ms: Option<u64>) -> Tried<Done> {
        let Some(stored) = self.overlay.value(&key)? else {
            let entries = self.overlay.head(&key.object)?.map_or(0, |head| head.entries);
            return Ok(Err(Refusal::NotFound { entries }));
        };
        let (value, written) = (stored.value.clone(), stored.time);
        self.overlay.rewritten_bytes += value.size() as u64;
        let is_claimed =
            key.entry.is_none() && self.claimed(&key.object)?.is_some_and(|claim| !claim.is_replaced);
        let done = self.set(key.clone(), value, self.expires(ttl_ms))?;
        if is_claimed {
            self.keep_claimed(&key.object)?;
        }
        outdated::keep(self.overlay, &key, written, done.time)?;
        Ok(Ok(done))
    }

    pub(super) fn merge(
        &mut self,
        key: ObjectKey,
        patch: &[u8],
        ttl_ms: Option<u64>,
        max_bytes: u64,
    ) -> Tried<Done> {
        let stored = self.overlay.value(&key)?.cloned();
        // A rejected merge has also read and parsed the value.
        self.overlay.rewritten_bytes += stored.as_ref().map_or(0, |stored| stored.value.size() as u64);
        let payload = match merge_patch::apply(stored.as_ref().map(|stored| &*stored.value.payload), patch) {
            Ok(merged) => Bytes::from(merged),
            Err(reason) => return Ok(Err(Refusal::BadMerge { reason })),
        };
        if payload.len() as u64 > max_bytes {
            let (what, bytes) = ("the merged value".to_owned(), payload.len() as u64);
            return Ok(Err(Refusal::TooLarge { what, bytes, limit: max_bytes }));
        }
        let value = match stored {
            Some(stored) => Value { payload, ..stored.value },
            None => Value { payload, encoding: "application/json".to_owned(), attachment: None },
        };
        let deadline = if ttl_ms.is_some() { self.expires(ttl_ms) } else { self.kept_deadline(&key)? };
        self.set(key, value, deadline).map(Ok)
    }

    pub(super) fn increment(&mut self, key: ObjectKey, by: i64) -> Tried<Done> {
        let present = self.overlay.value(&key)?;
        let (number, encoding, attachment) = match present {
            None => (Some(0), "text/plain".to_owned(), None),
            Some(stored) => {
                let text = std::str::from_utf8(&stored.value.payload).ok();
                let number = text.and_then(|text| text.parse::<i64>().ok());
                let value = &stored.value;
                (number, value.encoding.clone(), value.attachment.clone())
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
        let deadline = self.kept_deadline(&key)?;
        let done = self.set(key, value, deadline)?;
        Ok(Ok(Done { value: Some(payload), ..done }))
    }

    /// Returns the deadline that keeps the TTL of a key. Its new commit time hides the clock steps since the last one.
    fn kept_deadline(&mut self, key: &ObjectKey) -> Result<u64> {
        match self.overlay.value(key)?.map(|stored| (stored.time, stored.expires_unix_ms)) {
            None | Some((_, 0)) => Ok(0),
            Some((written, deadline)) => Ok(self.horizon()?.deadline(written, deadline)),
        }
    }
}
