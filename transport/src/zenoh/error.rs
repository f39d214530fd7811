//! Converts zenoh errors to this crate's errors.

use std::fmt;

use crate::Error;

pub(crate) fn session_error(error: zenoh::Error) -> Error {
    Error::Session(strip_source_locations(&error))
}

/// Returns the message of a zenoh error without its source locations.
pub(crate) fn strip_source_locations(error: &dyn fmt::Display) -> String {
    let text = crate::redact::without_private_keys(&error.to_string());
    let mut parts = text.split(" at /");
    let mut strip_source_locations = parts.next().unwrap_or_default().trim_end().to_owned();
    for part in parts {
        // `…/file.rs:7. - Caused by …`
        strip_source_locations.push_str(part.split_once(". - ").map_or("", |(_, cause)| cause));
    }
    strip_source_locations
}
