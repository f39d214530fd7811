//! The END record, which terminates the list or replay of a partition.

use odgm_transport::session::ErrorReply;
use serde::{Deserialize, Serialize};

use super::keys::ShardAddress;
use super::refusal::JSON;

const END: &str = "END";

/// The END record of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    code: String,
    /// The collection.
    pub collection: String,
    /// The partition that is complete.
    pub partition: u32,
    /// The number of partitions in the collection.
    pub partitions: u32,
    /// The incarnation, as 32 hex digits.
    pub incarnation: String,
    /// The revision of the view.
    pub revision: u64,
    /// The number of keys in the list.
    pub count: u64,
    /// The cursor of the next page or, for a replay, the next `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl End {
    pub(crate) fn new(
        shard: &ShardAddress,
        incarnation: [u8; 16],
        revision: u64,
        count: u64,
        next: Option<String>,
    ) -> Self {
        End {
            code: END.to_owned(),
            collection: shard.collection.as_str().to_owned(),
            partition: shard.partition.0,
            partitions: shard.partitions,
            incarnation: format!("{:032x}", u128::from_be_bytes(incarnation)),
            revision,
            count,
            next,
        }
    }

    pub(crate) fn encode(&self) -> ErrorReply {
        let payload = serde_json::to_vec(self).expect("strings and numbers always serialize");
        ErrorReply { payload: payload.into(), encoding: JSON.to_owned() }
    }

    /// Returns `None` for any other error reply.
    pub(super) fn decode(reply: &ErrorReply) -> Option<Self> {
        serde_json::from_slice::<End>(&reply.payload).ok().filter(|end| end.code == END)
    }
}
