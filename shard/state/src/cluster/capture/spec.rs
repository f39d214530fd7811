//! One capture, as written in the description of a collection.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::quantity::Period;
use odgm_transport::keyexpr;
use serde::{Deserialize, Serialize};

use crate::cluster::error::SpecError;
use crate::cluster::tombstones::MAX_AGE;
use crate::ros::RosType;

const MAX_KEYS_BYTES: usize = 255;
const MAX_OBJECT_CHUNKS: u32 = 32;
const MAX_EVERY: Duration = Duration::from_secs(3600);

/// Existing zenoh keys whose puts and deletes a collection stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CaptureSpec {
    /// A key expression outside the root, such as `fleet/**`. Its chunks before the first wildcard are the
    /// prefix.
    pub keys: String,
    /// Number of chunks after the prefix that form the object id, 1..=32; further chunks form the entry name.
    /// If omitted, each key is an object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_chunks: Option<u32>,
    /// Time to live of each stored sample.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Period>,
    /// Stores at most one put of a key per interval, the newest. At most 1h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<Period>,
    /// Whether object ids omit the prefix. Only one prefix of a collection can be omitted, by default the
    /// first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strip_prefix: Option<bool>,
    /// Keeps every sample for this long after its own time, instead of the last value of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<Period>,
    /// Whether a series at `limits.bytes` drops its oldest samples instead of refusing new ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_oldest: bool,
    /// The type with which reads decode the messages of a ROS 2 topic: its `name`, its `definition`, and optionally
    /// its `hash`. `odgm collection create --ros-type` fills it in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ros_type: Option<Arc<RosType>>,
    /// The last 8 types that `ros_type` has replaced, newest first, which decode the earlier messages. The node fills
    /// them in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_ros_types: Vec<Arc<RosType>>,
}

impl CaptureSpec {
    /// Returns a capture of `keys` with the default settings.
    pub fn new(keys: impl Into<String>) -> Self {
        CaptureSpec {
            keys: keys.into(),
            object_chunks: None,
            ttl: None,
            every: None,
            strip_prefix: None,
            series: None,
            drop_oldest: false,
            ros_type: None,
            earlier_ros_types: Vec::new(),
        }
    }

    /// Returns the chunks before the first wildcard, or before the last chunk if there is no wildcard.
    pub(super) fn prefix(&self) -> &str {
        odgm_shard_protocol::model::naming::prefix(&self.keys)
    }

    pub(super) fn strips_prefix(&self) -> bool {
        self.strip_prefix == Some(true)
    }

    pub(super) fn invalid(&self, problem: impl Display) -> SpecError {
        SpecError::Invalid(format!("capture {:?} {problem}", self.keys))
    }

    pub(super) fn validate(&self) -> Result<(), SpecError> {
        if self.keys.len() > MAX_KEYS_BYTES {
            let bytes = self.keys.len();
            return Err(SpecError::Invalid(format!(
                "capture keys has {bytes} bytes, the limit is {MAX_KEYS_BYTES}"
            )));
        }
        if keyexpr::new(self.keys.as_str()).is_err() {
            return Err(
                self.invalid("is not a canonical zenoh key expression such as fleet/** or fleet/*/battery")
            );
        }
        if self.keys.starts_with('@') {
            return Err(self.invalid("must not begin with @, which zenoh reserves"));
        }
        if let Some(chunks) = self.object_chunks.filter(|chunks| !(1..=MAX_OBJECT_CHUNKS).contains(chunks)) {
            return Err(self.invalid(format!("has object_chunks {chunks}, must be 1 to {MAX_OBJECT_CHUNKS}")));
        }
        if self.series.is_some() && (self.object_chunks.is_some() || self.ttl.is_some()) {
            return Err(self.invalid("is a series, which takes neither object_chunks nor ttl"));
        }
        if self.drop_oldest && self.series.is_none() {
            return Err(self.invalid("has drop_oldest, which requires series"));
        }
        let periods = [
            ("series", self.series, MAX_AGE, "36500d"),
            ("ttl", self.ttl, MAX_AGE, "36500d"),
            ("every", self.every, MAX_EVERY, "1h"),
        ];
        for (name, period, most, shown) in periods {
            let allowed = Duration::from_millis(1)..=most;
            if let Some(period) = period.filter(|period| !allowed.contains(&period.duration())) {
                return Err(self.invalid(format!("has {name} {period}, must be 1ms to {shown}")));
            }
        }
        Ok(())
    }
}
