//! What is too large to be taken, or can't be sent to those who read it.

use odgm_transport::wire;

use super::refusal::{Code, Refusal};
use crate::object::Value;

/// Refuses more bytes than the limit.
pub(crate) fn within(what: &str, bytes: usize, limit: u64) -> Result<(), Refusal> {
    if bytes as u64 <= limit {
        return Ok(());
    }
    let message = format!("{what} has {bytes} bytes, allowed are {limit}");
    Err(Refusal::new(Code::TooLarge, message).with("limit", limit))
}

/// Whether readers can be sent an encoding.
pub(crate) fn check_encoding(encoding: &str) -> Result<(), Refusal> {
    wire::check_encoding(encoding).map_err(not_carried)?;
    if encoding == Value::NONE_ENCODING {
        let message =
            format!("the encoding {encoding} stands for an object without a value: no value has it");
        return Err(Refusal::parameter(message));
    }
    Ok(())
}

/// What the transport says of something that is too long for zenoh, as a refusal.
pub(crate) fn not_carried(error: odgm_transport::Error) -> Refusal {
    let refused = Refusal::new(Code::TooLarge, error.to_string());
    match error {
        odgm_transport::Error::NotCarried { limit, .. } => refused.with("limit", limit),
        _ => refused,
    }
}
