//! What a work queue knows of an object that it has delivered. The rows are in `Index`, so they cause no events.
//!
//! | key | value |
//! |---|---|
//! | `cj` | empty: claims are tracked |
//! | `cj` object | version byte 2, then bincode of a [`Job`] |

use bytes::Bytes;
use odgm_shard_protocol::model::FREE_DELIVERIES;
use odgm_shard_protocol::object::ObjectId;
use odgm_storage::data::Keyspace;
use serde::{Deserialize, Serialize};

use super::view::ObjectView;
use crate::Result;

pub(super) const TRACKED: Bytes = Bytes::from_static(b"cj");

/// It exists from the first claim until the object is deleted or set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Job {
    /// The first revision of the object.
    pub(super) created: u64,
    /// The token of the last claim, and whether that has ended.
    pub(super) token: u64,
    pub(super) has_ended: bool,
    /// The commit time of the claimed value. A value with another time is a new job.
    pub(super) written: u64,
    /// The number of claims, however they ended.
    pub(super) deliveries: u64,
}

impl Job {
    /// Returns the position in the queue. A job that keeps returning follows all that existed at its last claim.
    pub(super) fn place(self) -> u64 {
        if self.deliveries > FREE_DELIVERIES { self.token } else { self.created }
    }
}

pub(super) fn row_key(object: &ObjectId) -> Bytes {
    [&TRACKED[..], object.as_str().as_bytes()].concat().into()
}

impl ObjectView {
    /// Returns the encoded state of an object in the work queue, for a repartition.
    pub fn job_row(&self, object: &ObjectId) -> Result<Option<Bytes>> {
        Ok(self.healthy()?.get(Keyspace::Index, &row_key(object))?)
    }
}
