//! Checks for data that is too large to accept or cannot be sent to readers.

use odgm_transport::wire;

use super::refusal::{Code, Refusal, too_large};
use crate::object::Value;

/// Rejects a size above the limit.
pub fn within(what: &str, bytes: usize, limit: u64) -> Result<(), Refusal> {
    if bytes as u64 <= limit {
        return Ok(());
    }
    Err(too_large(what, bytes as u64, limit))
}

/// Checks that an encoding can be sent to readers.
pub fn check_encoding(encoding: &str) -> Result<(), Refusal> {
    wire::check_encoding(encoding).map_err(not_carried)?;
    if encoding == Value::NONE_ENCODING {
        let message = format!("the encoding {encoding} is reserved for objects without a value");
        return Err(Refusal::parameter(message));
    }
    Ok(())
}

/// Converts a transport error for data that is too long for zenoh into a refusal.
pub(crate) fn not_carried(error: odgm_transport::Error) -> Refusal {
    let refused = Refusal::new(Code::TooLarge, error.to_string());
    match error {
        odgm_transport::Error::NotCarried { limit, .. } => refused.with("limit", limit),
        _ => refused,
    }
}
