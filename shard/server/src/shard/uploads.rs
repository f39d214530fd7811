//! Refuses an upload that cannot fit before it sends its chunks, and lets replaced versions give way to it.

use odgm_shard_protocol::model::file::{CHUNK_ENCODING, FILE_ENCODING, UPLOAD_ENCODING, UPLOAD_REVISION};
use odgm_shard_protocol::protocol::{Code, Refusal};

use super::handler::RequestHandler;
use super::refusal;
use crate::runtime::Runtime;
use crate::state::{Condition, Operation};

/// The space that the last chunks of an upload need while they are in flight.
const IN_FLIGHT_BYTES: u64 = 4 << 20;

impl<R: Runtime> RequestHandler<R> {
    /// Checks the announcement or a chunk of an upload, and passes any other operation.
    pub(super) fn check_upload(&self, operation: &Operation) -> Result<(), Refusal> {
        let Operation::Put { value, condition, .. } = operation else { return Ok(()) };
        if value.encoding == CHUNK_ENCODING {
            // The quota itself decides exactly.
            return self.exceeded_share(value.size() as u64).map(drop);
        }
        if value.encoding != UPLOAD_ENCODING || *condition != Condition::Revision(UPLOAD_REVISION) {
            // This only starts the removal of replaced versions. The put may fit anyway.
            let has_quota = self.limits.borrow().quota.bytes.is_some();
            if has_quota && !self.files.lock().known.is_empty() {
                let _ = self.exceeded_share(value.size() as u64);
            }
            return Ok(());
        }
        let bytes: Option<u64> = str::from_utf8(&value.payload).ok().and_then(|text| text.parse().ok());
        let bytes =
            bytes.ok_or_else(|| Refusal::parameter("the size of an upload must be a decimal number"))?;
        if let Some(share) = self.exceeded_share(bytes)? {
            let message = format!(
                "an upload of {bytes} bytes exceeds what is left of limits.bytes: the partition may hold {share} bytes"
            );
            return Err(Refusal::new(Code::Quota, message).with("limit", share));
        }
        if self.limits.borrow().is_volatile {
            return Ok(());
        }
        let voters = self.needed_voters();
        let of_followers = self.budget.peer_space().of_majority(&voters);
        let admitted = self.budget.uploads().admit(bytes.saturating_add(IN_FLIGHT_BYTES), of_followers);
        admitted.map_err(|(spare, may_fit)| {
            let spare = spare.saturating_sub(IN_FLIGHT_BYTES);
            let message =
                format!("the disk is nearly full: an upload of {bytes} bytes does not fit into {spare}");
            let refused = Refusal::new(Code::ReadOnly, message);
            if may_fit { self.await_space(refused) } else { refused }
        })
    }

    /// Makes a part of an upload wait while space is reclaimed, instead of failing. `outcome` is its check of the disk.
    pub(super) fn pace_upload(
        &self,
        operation: &Operation,
        outcome: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let Operation::Put { value, .. } = operation else { return outcome };
        match (value.encoding.as_str(), outcome) {
            (CHUNK_ENCODING, Ok(())) => {
                self.budget.uploads().note_progress();
                Ok(())
            }
            (CHUNK_ENCODING | FILE_ENCODING | UPLOAD_ENCODING, Err(refused)) => {
                Err(self.await_space(refused))
            }
            (_, outcome) => outcome,
        }
    }

    fn await_space(&self, refused: Refusal) -> Refusal {
        self.files.hurry(R::uptime());
        if self.budget.uploads().waits(R::uptime()) {
            refusal::busy("disk space is being reclaimed")
        } else {
            refused
        }
    }

    /// Returns the partition's share of the quota if `bytes` more exceed it, even without the replaced versions.
    fn exceeded_share(&self, bytes: u64) -> Result<Option<u64>, Refusal> {
        let Some(share) = self.limits.borrow().share(self.encoder.shard().partitions).bytes else {
            return Ok(None);
        };
        if self.state.view().usage().map_err(refusal::of)?.bytes.saturating_add(bytes) <= share {
            return Ok(None);
        }
        if bytes <= share && self.files.hurry(R::uptime()) {
            return Err(refusal::busy("replaced versions of files are being removed"));
        }
        Ok(Some(share))
    }
}
