//! Conversions between zenoh's types and this crate's.

use std::borrow::Cow;

use bytes::Bytes;
use zenoh::bytes::{Encoding, ZBytes};
use zenoh::sample::SampleKind;
use zenoh::time::{NTP64, Timestamp as ZenohTimestamp, TimestampId};

use crate::session::{Congestion, ErrorReply, Priority, PublisherId, Reply, Sample, Source, Timestamp};
use crate::wire::encoding_text;
use crate::{Error, Result};

/// Minimum size at which a payload shares zenoh's buffer instead of being copied.
const SHARE_BYTES: usize = 16 << 10;

pub(super) fn priority(priority: Priority) -> zenoh::qos::Priority {
    match priority {
        Priority::RealTime => zenoh::qos::Priority::RealTime,
        Priority::InteractiveHigh => zenoh::qos::Priority::InteractiveHigh,
        Priority::Data => zenoh::qos::Priority::Data,
        Priority::Events => zenoh::qos::Priority::DataLow,
        Priority::Background => zenoh::qos::Priority::Background,
    }
}

pub(super) fn congestion(congestion: Congestion) -> zenoh::qos::CongestionControl {
    match congestion {
        Congestion::Block => zenoh::qos::CongestionControl::Block,
        Congestion::Drop => zenoh::qos::CongestionControl::Drop,
    }
}

/// A contiguous payload.
struct Contiguous(ZBytes);

impl AsRef<[u8]> for Contiguous {
    fn as_ref(&self) -> &[u8] {
        self.0.slices().next().unwrap_or_default()
    }
}

pub(super) fn bytes(payload: &ZBytes) -> Bytes {
    match payload.to_bytes() {
        Cow::Borrowed(slice) if slice.len() < SHARE_BYTES => Bytes::copy_from_slice(slice),
        Cow::Borrowed(_) => Bytes::from_owner(Contiguous(payload.clone())),
        Cow::Owned(joined) => Bytes::from(joined),
    }
}

pub(super) fn to_timestamp(timestamp: Timestamp) -> Result<ZenohTimestamp> {
    let clock = TimestampId::try_from(&timestamp.clock)
        .map_err(|_| Error::Session("invalid timestamp: the clock id is zero".into()))?;
    Ok(ZenohTimestamp::new(NTP64(timestamp.time), clock))
}

fn timestamp(timestamp: &ZenohTimestamp) -> Timestamp {
    Timestamp { time: timestamp.get_time().as_u64(), clock: timestamp.get_id().to_le_bytes() }
}

pub(super) fn source(sample: &zenoh::sample::Sample) -> Option<Source> {
    let info = sample.source_info()?;
    let session = u128::from_le_bytes(info.source_id().zid().to_le_bytes());
    let publisher = PublisherId { session, entity: Some(info.source_id().eid()) };
    Some(Source { publisher, number: info.source_sn() })
}

pub(super) fn sample(sample: &zenoh::sample::Sample) -> Sample {
    Sample {
        key: sample.key_expr().clone(),
        payload: match sample.kind() {
            SampleKind::Put => Some(bytes(sample.payload())),
            SampleKind::Delete => None,
        },
        encoding: encoding_text(sample.encoding()),
        attachment: sample.attachment().map(bytes),
        timestamp: sample.timestamp().map(timestamp),
    }
}

/// Converts a reply. Returns `None` for the timeout error that zenoh generates itself, which has the string
/// encoding if it comes from the session and no encoding if it comes from an intermediate hop.
pub(super) fn reply(reply: zenoh::query::Reply) -> Option<Reply> {
    match reply.into_result() {
        Ok(accepted) => Some(Ok(sample(&accepted))),
        Err(error) => {
            let payload = bytes(error.payload());
            let zenohs = [Encoding::ZENOH_STRING, Encoding::ZENOH_BYTES].contains(error.encoding());
            let deadline = zenohs && payload == "Timeout";
            (!deadline).then(|| Err(ErrorReply { payload, encoding: encoding_text(error.encoding()) }))
        }
    }
}
