//! Writes to the target. A subset's large values cross the link in parts, and what it cannot store is postponed.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_client::copy::{Loader, Rejected, Window, Write};
use odgm_shard_client::{ClientError, Condition, Edit, Put};
use odgm_shard_protocol::model::file::chunk_hash;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::{Code, Refusal};
use uuid::Uuid;

use super::postponed::Postponed;
use crate::end::End;
use crate::problem::{At, Problem, Side};
use crate::status::{Status, now_unix_ms, steady_ms};
use crate::transfers::{TRIES, Transfers};

/// What a mirror knows about its link.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) window: Arc<Window>,
    transfers: Transfers,
}

pub(super) struct Writer<'a> {
    pub(super) loader: Loader,
    pub(super) target: &'a End,
    pub(super) link: &'a Link,
    pub(super) status: &'a Status,
    pub(super) postponed: &'a RefCell<Postponed>,
    /// Why the last chunk of a file was rejected. Its manifest is postponed in its place.
    pub(super) refused_chunk: Option<Refusal>,
}

impl Writer<'_> {
    /// Like [`Loader::write`].
    pub(super) async fn write(&mut self, writes: Vec<Write>) -> Result<(), Problem> {
        let mut small = Vec::with_capacity(writes.len());
        for write in writes {
            if !self.postponed.borrow_mut().admit(&write) {
                self.status.count_rejected(false);
            } else if self.needs_parts(&write) {
                self.loader.write(std::mem::take(&mut small)).await.at(Side::Target)?;
                self.flush().await?;
                Box::pin(self.transfer(write)).await?;
            } else {
                small.push(write);
            }
        }
        self.loader.write(small).await.at(Side::Target)
    }

    /// Waits until each write is acknowledged or postponed.
    pub(super) async fn flush(&mut self) -> Result<(), Problem> {
        self.loader.flush().await.at(Side::Target)?;
        self.loader.take_rejected().into_iter().try_for_each(|rejected| self.postpone(rejected))
    }

    pub(super) fn postpone(&mut self, rejected: Rejected) -> Result<(), Problem> {
        if chunk_hash(&rejected.key).is_some() {
            self.refused_chunk = Some(rejected.refusal);
            return Ok(());
        }
        self.status.count_rejected(rejected.is_delete);
        self.postponed.borrow_mut().add(rejected, steady_ms()).map_err(ClientError::Refused).at(Side::Target)
    }

    fn needs_parts(&self, write: &Write) -> bool {
        let End { subset, identity, .. } = self.target;
        !subset.is_whole()
            && write.size() > self.link.window.bytes().max(self.link.transfers.unsplit_bytes())
            && (write.expiry_ms == 0 || write.expiry_ms > now_unix_ms())
            && identity.tag.is_some()
            && identity.meta.replication == "raft"
    }

    async fn transfer(&mut self, write: Write) -> Result<(), Problem> {
        let Write { key, value: Some(value), expiry_ms } = &write else { return Ok(()) };
        for _ in 0..TRIES {
            let rejected = match self.try_transfer(key, value, *expiry_ms).await {
                // The node has dropped the parts.
                Err(error) if error.code() == Some(Code::NotFound) => continue,
                Err(error) => Rejected::by(error, key.clone(), false).at(Side::Target)?,
                Ok(Transferred::Stored) => return Ok(()),
                Ok(Transferred::Unsplit) => break,
                Ok(Transferred::Dropped(now)) => match Rejected::if_early(key.clone(), now) {
                    Some(early) => early,
                    None => {
                        self.status.count_dropped(1);
                        return Ok(());
                    }
                },
            };
            return self.postpone(rejected);
        }
        self.loader.write([write]).await.at(Side::Target)
    }

    async fn try_transfer(
        &self,
        key: &ObjectKey,
        value: &Value,
        expiry_ms: u64,
    ) -> Result<Transferred, ClientError> {
        let End { client, name, identity, .. } = self.target;
        let Some((transfer, delta)) =
            self.link.transfers.prepare_put(self.target, key, (value, &[]), || ()).await?
        else {
            return Ok(Transferred::Unsplit);
        };
        let sent = Instant::now();
        let ttl_ms = (expiry_ms > 0).then(|| expiry_ms.saturating_sub(now_unix_ms()).max(1));
        let ttl = ttl_ms.map(|ms| format!("{ms}ms"));
        let put = (Edit::Put(Put { ttl, ..Put::value(delta) }), &Condition::None);
        let collection = (name, hex_16(&identity.meta.incarnation).unwrap_or_default());
        let done = client
            .edit_by(Some(transfer), collection, key, put, &Uuid::new_v4().simple().to_string())
            .await?;
        if let Some(ms) = ttl_ms {
            self.loader.correct_deadline(key, sent, Duration::from_millis(ms)).await?;
        }
        Ok(if done.revision > 0 {
            Transferred::Stored
        } else {
            Transferred::Dropped(done.timestamp.map_or(u64::MAX, |now| now.time))
        })
    }
}

enum Transferred {
    Stored,
    /// A plain put is as good.
    Unsplit,
    /// A series has dropped the sample at this time, NTP64.
    Dropped(u64),
}
