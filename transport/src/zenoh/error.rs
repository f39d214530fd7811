//! Converts zenoh errors to this crate's errors.

use crate::Error;
use crate::redact::strip_source_locations;

pub(super) fn session_error(error: zenoh::Error) -> Error {
    Error::Session(strip_source_locations(&error))
}
