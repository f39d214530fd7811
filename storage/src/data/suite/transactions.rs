//! Guarantees of write transactions on every store.

use std::ops::Bound;

use bytes::Bytes;

use super::{Make, everything, fixture, put, rows};
use crate::Error;
use crate::data::{
    ApplicationDataStorage, DataView, Direction, Durability, Keyspace, MAX_KEY_BYTES, MemoryData, Swap,
    Transaction, WriteBatch,
};

const DATA: Keyspace = Keyspace::Data;

fn keys(view: &dyn DataView, direction: Direction) -> Vec<Bytes> {
    let all = view.scan(DATA, Bound::Unbounded, Bound::Unbounded, direction);
    all.map(|row| row.expect("scan").0).collect()
}

/// A transaction sees its pending writes on top of its initial state. Other readers see them after the
/// commit.
pub fn a_transaction_reads_its_own_writes(make: Make<'_>) {
    let fixture = fixture(make);
    put(&*fixture.store, &[(DATA, "b", "old"), (DATA, "c", "old"), (DATA, "e", "old")]);
    let mut writes = Transaction::begin(&*fixture.store);
    for key in ["a", "c", "d", "f"] {
        writes.put(DATA, key, "new").expect("put");
    }
    assert!(writes.delete(DATA, "b").expect("delete"));
    assert!(!writes.delete(DATA, "absent").expect("delete"));
    assert!(writes.delete(DATA, "f").expect("delete"), "the transaction sees its own write");
    assert_eq!(keys(writes.view(), Direction::Forward), ["a", "c", "d", "e"]);
    assert_eq!(keys(writes.view(), Direction::Backward), ["e", "d", "c", "a"]);
    let asked = ["e", "b", "c", "zz", "a"].map(Bytes::from);
    let found = writes.view().multi_get(DATA, &asked).expect("multi-get");
    let found: Vec<_> = found.iter().map(|value| value.as_deref()).collect();
    assert_eq!(found, [Some(&b"old"[..]), None, Some(b"new"), None, Some(b"new")]);
    assert!(writes.view().exists(DATA, b"d").expect("exists"));
    assert!(!writes.view().exists(DATA, b"b").expect("exists"));
    let outside = fixture.store.view();
    assert_eq!(keys(&*outside, Direction::Forward), ["b", "c", "e"], "nothing is visible before the commit");
    let mut exported = Vec::new();
    writes.view().export(&mut exported).expect("export");
    writes.commit(Durability::Now).expect("commit");
    assert_eq!(keys(&*outside, Direction::Forward), ["b", "c", "e"]);
    assert_eq!(keys(&*fixture.store.view(), Direction::Forward), ["a", "c", "d", "e"]);
    let mut committed = Vec::new();
    fixture.store.view().export(&mut committed).expect("export");
    assert!(exported == committed, "the committed state is what the transaction saw");
}

/// Writes that are rolled back, dropped or rejected leave no trace and do not block the next writer.
pub fn what_is_not_committed_leaves_nothing(make: Make<'_>) {
    let fixture = fixture(make);
    put(&*fixture.store, &[(DATA, "k", "v")]);
    let before = everything(&*fixture.store.view());
    let mut writes = Transaction::begin(&*fixture.store);
    writes.put_until(DATA, "k", "other", 7).expect("put");
    writes.rollback();
    let mut writes = Transaction::begin(&*fixture.store);
    writes.increment(DATA, "n", 1).expect("increment");
    drop(writes);
    let mut writes = Transaction::begin(&*fixture.store);
    for key in [vec![], vec![1; MAX_KEY_BYTES + 1]] {
        let refused = writes.put(DATA, key, "v");
        assert!(matches!(refused, Err(Error::TooLarge { .. })), "{refused:?}");
    }
    let refused = writes.put_until(DATA, vec![1; MAX_KEY_BYTES], "v", 1);
    assert!(
        matches!(refused, Err(Error::TooLarge { .. })),
        "the key is too long to have a deadline: {refused:?}"
    );
    let refused = writes.put(Keyspace::Index, vec![0x1f, 1], "v");
    assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
    let long = vec![1; MAX_KEY_BYTES + 5];
    assert!(!writes.view().exists(DATA, &long).expect("no store has such a key"));
    writes.commit(Durability::Now).expect("rejected writes are not part of the transaction");
    assert_eq!(everything(&*fixture.store.view()), before);
    put(&*fixture.store, &[(DATA, "k", "still writable")]);
}

/// Transactions and plain writes exclude each other, so no update is lost between a read and a commit.
pub fn one_writer_at_a_time(make: Make<'_>) {
    let fixture = fixture(make);
    let store = &*fixture.store;
    std::thread::scope(|threads| {
        for thread in 0..4_u32 {
            threads.spawn(move || {
                for n in 0..100_u32 {
                    let mut writes = Transaction::begin(store);
                    writes.increment(DATA, "sum", 1).expect("increment");
                    writes.commit(Durability::Later).expect("commit");
                    let mut batch = WriteBatch::default();
                    batch.put(Keyspace::Meta, (thread * 1000 + n).to_be_bytes().to_vec(), "");
                    store.write(batch, Durability::Later).expect("write");
                }
            });
        }
    });
    let sum = store.view().get(DATA, b"sum").expect("get").expect("present");
    assert_eq!(sum, &400_i64.to_le_bytes()[..]);
    assert_eq!(rows(&*store.view(), Keyspace::Meta).len(), 400);
}

/// A counter is a little-endian i64 of 8 bytes. Incrementing any other value fails, as does overflow.
pub fn counters_are_exact_or_refused(make: Make<'_>) {
    let fixture = fixture(make);
    put(&*fixture.store, &[(DATA, "text", "seven"), (DATA, "empty", "")]);
    let mut writes = Transaction::begin(&*fixture.store);
    assert_eq!(writes.increment(DATA, "n", i64::MAX).expect("increment"), i64::MAX);
    for (key, by) in [("n", 1), ("text", 1), ("empty", 1)] {
        let refused = writes.increment(DATA, key, by);
        assert!(matches!(refused, Err(Error::Refused { .. })), "{key}: {refused:?}");
    }
    assert_eq!(writes.increment(DATA, "n", i64::MIN).expect("increment"), -1);
    assert!(writes.increment(DATA, "n", i64::MIN).is_err());
    writes.commit(Durability::Now).expect("commit");
    let view = fixture.store.view();
    assert_eq!(view.get(DATA, b"n").expect("get").expect("present"), &(-1_i64).to_le_bytes()[..]);
    assert_eq!(view.get(DATA, b"text").expect("get").expect("present"), "seven");
}

/// A swap happens only if the current value, or its absence, is as expected.
pub fn a_swap_compares_first(make: Make<'_>) {
    let fixture = fixture(make);
    let swap = |expected: Option<&[u8]>, value: Option<&'static str>| {
        let mut writes = Transaction::begin(&*fixture.store);
        let outcome = writes.compare_and_swap(DATA, "k", expected, value.map(Bytes::from));
        writes.commit(Durability::Later).expect("commit");
        outcome.expect("compare and swap")
    };
    assert_eq!(swap(Some(b"x"), Some("y")), Swap::Refused(None));
    assert_eq!(swap(None, Some("one")), Swap::Done);
    assert_eq!(swap(None, Some("two")), Swap::Refused(Some("one".into())));
    assert_eq!(swap(Some(b"one"), Some("two")), Swap::Done);
    assert_eq!(swap(Some(b"one"), None), Swap::Refused(Some("two".into())));
    assert_eq!(swap(Some(b"two"), None), Swap::Done);
    assert!(rows(&*fixture.store.view(), DATA).is_empty());
}

/// A transaction that began before a close cannot commit.
pub fn a_commit_after_close_is_refused(make: Make<'_>) {
    let fixture = fixture(make);
    let mut writes = Transaction::begin(&*fixture.store);
    writes.put(DATA, "k", "v").expect("put");
    fixture.store.close().expect("close does not wait for writers");
    assert!(matches!(writes.commit(Durability::Now), Err(Error::Closed)));
}

/// Writing to a store with another store's writer panics.
pub fn a_writer_belongs_to_its_store(make: Make<'_>) {
    let fixture = fixture(make);
    let other = MemoryData::new(1 << 20);
    let mixed_up = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        fixture.store.write_as(&mut other.lock_writer(), WriteBatch::default(), Durability::Later)
    }));
    assert!(mixed_up.is_err());
    put(&*fixture.store, &[(DATA, "k", "v")]);
}

/// Statistics track operations, and a flush or compaction changes no row.
pub fn statistics_follow_and_upkeep_changes_nothing(make: Make<'_>) {
    let fixture = fixture(make);
    super::fill(&*fixture.store, 50);
    let mut writes = Transaction::begin(&*fixture.store);
    writes.delete(DATA, "empty").expect("delete");
    writes.commit(Durability::Now).expect("commit");
    let before = everything(&*fixture.store.view());
    fixture.store.flush().expect("flush");
    fixture.store.compact().expect("compact");
    assert_eq!(everything(&*fixture.store.view()), before);
    let statistics = fixture.store.statistics();
    assert_eq!(statistics.rows, [52, 53, 53, 53], "exact once compacted");
    assert!(statistics.bytes > 0);
    let done = statistics.operations;
    assert_eq!((done.batches, done.puts, done.deletes), (5, 4 * 53, 1), "{done:?}");
    assert!(done.scans >= 8 && done.views >= 2 && done.gets >= 1, "{done:?}");
    assert_eq!(done.refused, 0);
    let mut batch = WriteBatch::default();
    batch.put(DATA, "", "");
    assert!(fixture.store.write(batch, Durability::Later).is_err());
    assert_eq!(fixture.store.statistics().operations.refused, 1);
}
