//! Events that tell where their commit ends. Released clients refuse a longer attachment, so these have keys of their own.

use odgm_transport::KeyExpr;
use odgm_transport::session::Sample;

/// The chunk after the key of such an event.
pub const WITH_COMMIT: &str = "/@commit";
/// The cluster format from which all nodes publish them.
pub const COMMIT_FORMATS: u32 = 8;

/// Returns the key expression for the marked form of these events.
pub fn key(events: &KeyExpr<'_>) -> KeyExpr<'static> {
    KeyExpr::try_from(format!("{events}{WITH_COMMIT}")).expect("a further chunk leaves a key valid")
}

/// Appends the last revision of its commit to the attachment of an event.
pub fn mark(event: Sample, end: u64) -> Sample {
    let attachment = [event.attachment.as_deref().unwrap_or_default(), &end.to_le_bytes()].concat();
    Sample { key: key(&event.key), attachment: Some(attachment.into()), ..event }
}

/// The inverse of [`mark`]. Leaves any other event unchanged.
pub fn take_end(event: &mut Sample) -> Option<u64> {
    let key = KeyExpr::try_from(event.key.as_str().strip_suffix(WITH_COMMIT)?.to_owned()).ok()?;
    let attachment = event.attachment.as_mut()?;
    let end = u64::from_le_bytes(*attachment.last_chunk()?);
    attachment.truncate(attachment.len() - size_of::<u64>());
    event.key = key;
    Some(end)
}
