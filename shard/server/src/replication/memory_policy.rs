//! How the collections in memory keep to the budget that they share on a node: the history gets a part of what the
//! objects leave free, and commands that add data are refused when nothing is left.

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_protocol::quantity::Size;
use odgm_storage::data::spill::MemoryUse;

/// The least history that a replica may keep.
const MIN_HISTORY_BYTES: u64 = 4 << 10;
/// The history gets one part in this number of the free budget. A small change takes three times its size in memory.
const HISTORY_SHARE: u64 = 4;
/// Remembered outcomes leave memory only with later commands, so the rows of the index keyspace count up to this
/// multiple of the objects. Otherwise they could keep an empty collection from accepting any.
const INDEX_SHARE: u64 = 4;

/// Returns the bytes that cannot be freed without deleting objects, and those of the history.
fn split(used: &MemoryUse) -> (u64, u64) {
    let [objects, index, history, meta] = used.bytes;
    (objects + index.min(INDEX_SHARE * objects), history + meta)
}

/// Returns how many bytes of history each replica in memory may keep. It is a power of two, so that it rarely changes.
pub fn history_bytes(used: &MemoryUse) -> u64 {
    let Some(limit) = used.limit else { return u64::MAX };
    let share = limit.saturating_sub(split(used).0) / HISTORY_SHARE / used.stores.max(1);
    1 << share.max(MIN_HISTORY_BYTES).ilog2()
}

/// Rejects a command that adds data to a collection in memory, if the budget is used up.
pub(crate) fn admit(used: &MemoryUse) -> Result<(), Refusal> {
    let (objects, history) = split(used);
    let Some(limit) = used.limit.filter(|limit| objects + history >= *limit) else { return Ok(()) };
    let (code, remedy) = match objects >= limit - limit / 16 {
        true => (Code::Quota, "delete objects, or raise storage.memory_bytes"),
        false => (Code::Busy, "their history is being shortened"),
    };
    let message = format!(
        "the collections in memory have used up the {} that they share on this node: {remedy}",
        Size::mib(limit >> 20)
    );
    Err(Refusal::new(code, message).with("limit", limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn used(objects: u64, index: u64, history: u64) -> MemoryUse {
        MemoryUse {
            limit: Some(64 * MIB),
            bytes: [objects, index, history, 0].map(|mib| mib * MIB),
            stores: 4,
            spilled: 0,
        }
    }

    #[test]
    fn the_history_shrinks_before_writes_are_refused() {
        let mut before = u64::MAX;
        for objects in 0..64 {
            let each = history_bytes(&used(objects, 0, 0));
            assert!(each <= before && 3 * 4 * each < (64 - objects) * MIB, "{objects}: {each}");
            before = each;
        }
        let code = |used| admit(&used).err().map(|refusal| refusal.code);
        assert_eq!(code(used(40, 0, 23)), None);
        assert_eq!(code(used(40, 0, 24)), Some(Code::Busy));
        assert_eq!(code(used(50, 14, 0)), Some(Code::Quota));
    }

    #[test]
    fn remembered_outcomes_alone_and_a_node_without_a_budget_refuse_nothing() {
        assert!(admit(&used(1, 100, 0)).is_ok());
        let unlimited = MemoryUse { limit: None, ..used(1000, 0, 1000) };
        assert!(admit(&unlimited).is_ok() && history_bytes(&unlimited) == u64::MAX);
    }
}
