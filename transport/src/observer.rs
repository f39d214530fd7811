//! The zenoh ids of sessions that only read the status of a node. The id is all that a node knows of a client before it
//! admits it. It grants no permission.

use zenoh_protocol::core::ZenohIdProto;

/// The setting that gives a session such an id.
pub(crate) const SETTING: &str = "metadata/odgm_observer";
/// The upper 32 bits of the ids.
const PREFIX: u128 = 0xd0b5_e27e;

pub(crate) fn new_id() -> String {
    format!("{:x}", PREFIX << 96 | uuid::Uuid::new_v4().as_u128() >> 32)
}

pub(crate) fn has(id: ZenohIdProto) -> bool {
    u128::from_le_bytes(id.to_le_bytes()) >> 96 == PREFIX
}
