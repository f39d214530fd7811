//! The steps that derive a new value from the stored one.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, Value};

use super::{Executor, Tried};
use crate::state::{Done, Refusal, merge_patch};

impl Executor<'_, '_> {
    pub(super) fn touch(&mut self, key: ObjectKey, ttl_ms: Option<u64>) -> Tried<Done> {
        let Some(stored) = self.overlay.value(&key)? else {
            let entries = self.overlay.head(&key.object)?.map_or(0, |head| head.entries);
            return Ok(Err(Refusal::NotFound { entries }));
        };
        let value = stored.value.clone();
        self.overlay.rewritten_bytes += value.size() as u64;
        Ok(Ok(self.set(key, value, self.expires(ttl_ms))?))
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
        let (value, deadline) = match stored {
            Some(stored) => (Value { payload, ..stored.value }, stored.expires_unix_ms),
            None => (Value { payload, encoding: "application/json".to_owned(), attachment: None }, 0),
        };
        let deadline = if ttl_ms.is_some() { self.expires(ttl_ms) } else { deadline };
        self.set(key, value, deadline).map(Ok)
    }

    pub(super) fn increment(&mut self, key: ObjectKey, by: i64) -> Tried<Done> {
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
