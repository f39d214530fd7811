//! The constants of work queues and locks that clients know too.

use crate::object::{EntryName, ObjectId, ObjectKey};

/// The entry that marks an object as claimed.
pub const CLAIM_ENTRY: &str = "claim";

/// Maximum number of callers that wait for one lock. Changing it requires a new format.
pub const MAX_WAITERS: usize = 1000;

/// Returns the key of an object's claim.
pub fn claim_key(object: &ObjectId) -> ObjectKey {
    let entry = EntryName::parse(CLAIM_ENTRY).expect("the constant is a valid name");
    ObjectKey { object: object.clone(), entry: Some(entry) }
}
