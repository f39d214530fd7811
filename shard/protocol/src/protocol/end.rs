//! The END record, which terminates the list or replay of a partition.

use odgm_storage_base::IndexValue;
use odgm_transport::session::ErrorReply;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::keys::ShardAddress;
use super::refusal::JSON;
use super::tally::Tally;
use crate::model::Number;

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
    /// The sum, if it was requested. It is `null` if it overflowed a float.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub sum: Option<Option<Number>>,
    /// The minimum, if it was requested. It is `null` without a number.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub min: Option<Option<Number>>,
    /// The maximum, like `min`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub max: Option<Option<Number>>,
    /// In a replay: whether delete events of a large object are still to come. Earlier versions omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleting: Option<bool>,
    /// The view in which the next page continues, if it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view: Option<String>,
    /// In a packed list: true if a worker has claimed from the partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<bool>,
    /// The counts and the digest of the keys, if they were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tally: Option<Box<Tally>>,
    /// The indexed value of each key, if it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexed: Option<Vec<Indexed>>,
    /// The number of ROS messages that a filter or an aggregate skipped, because they do not match their type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undecodable: Option<u64>,
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<Number>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// An indexed value, which is a JSON scalar in an END record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Indexed(pub IndexValue);

impl Serialize for Indexed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.to_json().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Indexed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let value = match Number::parse(json.get()) {
            Some(number) => number.sortable(),
            None => serde_json::from_str(json.get()).ok().and_then(|json| IndexValue::of(&json)),
        };
        value.map(Indexed).ok_or_else(|| serde::de::Error::custom("expected a JSON scalar"))
    }
}

impl End {
    /// Creates the marker for `count` replies read at `revision`. `next` is the cursor of the next page.
    pub fn new(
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
            sum: None,
            min: None,
            max: None,
            deleting: None,
            view: None,
            queue: None,
            tally: None,
            indexed: None,
            undecodable: None,
        }
    }

    /// Encodes the marker as the error reply that ends a page.
    pub fn encode(&self) -> ErrorReply {
        let payload = serde_json::to_vec(self).expect("strings and numbers always serialize");
        ErrorReply { payload: payload.into(), encoding: JSON.to_owned() }
    }

    /// Returns `None` for any other error reply.
    pub(super) fn decode(reply: &ErrorReply) -> Option<Self> {
        serde_json::from_slice::<End>(&reply.payload).ok().filter(|end| end.code == END)
    }
}
