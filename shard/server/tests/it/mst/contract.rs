//! The guarantees that a single replica gives its clients.

use bytes::Bytes;
use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::replication::mst::{Exchange, MstTable, answer};
use odgm_shard_server::runtime::unix_ms;
use odgm_shard_server::state::{ChangeKind, Command, Condition, Operation, Outcome, Step, Upkeep};
use odgm_storage::data::Durability;

use super::{NOW, RID_WINDOW_MS, SECOND, delete, key, put, storage, table, value};

const HOUR: u64 = 3600 * SECOND;

fn write(table: &mut MstTable, command: Command) -> Outcome {
    let mut written = table.write(vec![command], NOW, RID_WINDOW_MS, Durability::Now).unwrap();
    written.outcomes.remove(0)
}

/// Runs an exchange until both replicas have the same contents.
fn exchange(a: &mut MstTable, b: &mut MstTable, now: u64) -> Exchange {
    let mut exchange = Exchange::new(b.replica());
    while let Some(request) = exchange.next(a, true, now).unwrap() {
        let (response, _) = answer(b, a.replica(), &request, now).unwrap();
        exchange.answered(a, &response, now).unwrap();
    }
    assert_eq!(a.root(), b.root());
    exchange
}

#[test]
fn revisions_count_every_local_change_and_objects_have_no_version_or_created_revision() {
    let (mut a, mut b) = (table(1), table(2));
    write(&mut b, put("far", "1"));
    let Outcome::Done(done) = write(&mut a, put("near", "1")) else { panic!("done") };
    assert_eq!((done.revision, done.created_revision, done.version), (1, 0, 0));
    exchange(&mut a, &mut b, NOW);
    assert_eq!((a.revision(), b.revision()), (2, 2));
    let record = a.view().get(&key("far")).unwrap().unwrap();
    assert_eq!((record.revision, record.created_revision, record.version), (2, 0, 0));
    let stamped = b.view().get(&key("far")).unwrap().unwrap();
    assert_eq!(record.time, stamped.time, "a reply carries the winning stamp wherever it is read");
    exchange(&mut a, &mut b, NOW);
    assert_eq!((a.revision(), b.revision()), (2, 2), "what is known changes nothing");
}

#[test]
fn deleting_an_object_deletes_its_older_entries_on_every_replica() {
    let (mut a, mut b) = (table(1), table(2));
    for path in ["o", "o/x", "o/y"] {
        write(&mut a, put(path, "old"));
    }
    exchange(&mut a, &mut b, NOW);
    write(&mut a, delete("o"));
    let merged = {
        let mut request = Exchange::new(a.replica());
        let mut changes = Vec::new();
        while let Some(asked) = request.next(&mut b, true, NOW).unwrap() {
            let (response, _) = answer(&mut a, ReplicaId(2), &asked, NOW).unwrap();
            changes.extend(request.answered(&mut b, &response, NOW).unwrap());
        }
        changes
    };
    let paths: Vec<_> = merged.iter().map(|change| (super_path(&change.key), change.kind.clone())).collect();
    let deleted = ["o/x", "o/y", "o"].map(|path| (path.to_owned(), ChangeKind::Delete));
    assert_eq!(paths, deleted, "the entries by name, then the value");
    assert!(
        merged
            .windows(2)
            .all(|pair| { pair[0].time < pair[1].time && pair[0].revision + 1 == pair[1].revision })
    );
    assert!(b.view().head(&key("o").object).unwrap().is_none());
}

fn super_path(key: &odgm_shard_protocol::object::ObjectKey) -> String {
    match &key.entry {
        None => key.object.to_string(),
        Some(entry) => format!("{}/{entry}", key.object),
    }
}

#[test]
fn deleting_a_locally_absent_key_deletes_it_on_other_replicas() {
    let (mut a, mut b) = (table(1), table(2));
    write(&mut a, put("o", "acknowledged by a replica that then was out of reach"));
    let written = b.write(vec![delete("o")], NOW + SECOND, RID_WINDOW_MS, Durability::Now).unwrap();
    assert!(written.changes.is_empty(), "nothing was here, so there is no event");
    exchange(&mut a, &mut b, NOW + SECOND);
    assert!(a.view().get(&key("o")).unwrap().is_none());
}

#[test]
fn repeated_request_id_returns_the_first_response_and_writes_nothing_even_after_restart() {
    let storage = storage();
    let mut a = MstTable::open(storage.clone(), ReplicaId(1)).unwrap();
    let command = Command { rid: Some(Bytes::from_static(b"r1")), ..delete("o") };
    let first = write(&mut a, command.clone());
    let root = a.root();
    let again = a.write(vec![command.clone()], NOW, RID_WINDOW_MS, Durability::Now).unwrap();
    assert_eq!((&again.outcomes[0], again.entries.len(), a.root()), (&first, 0, root));
    let mut a = MstTable::open(storage, ReplicaId(1)).unwrap();
    assert_eq!((write(&mut a, command), a.root()), (first, root));
}

#[test]
fn clock_that_is_ahead_does_not_advance_other_clocks_and_the_later_write_wins() {
    let (mut a, mut b) = (table(1), table(2));
    a.write(vec![put("o", "from an hour ahead")], NOW + HOUR, RID_WINDOW_MS, Durability::Now).unwrap();
    exchange(&mut a, &mut b, NOW);
    assert_eq!(b.view().get(&key("o")).unwrap().unwrap().value, value("from an hour ahead"));
    write(&mut b, put("other", "1"));
    assert!(b.view().get(&key("other")).unwrap().unwrap().time < NOW + SECOND, "its own clock stays");
    write(&mut b, put("o", "later"));
    exchange(&mut a, &mut b, NOW);
    for table in [&a, &b] {
        assert_eq!(table.view().get(&key("o")).unwrap().unwrap().value, value("later"));
    }
    write(&mut b, delete("o"));
    exchange(&mut a, &mut b, NOW);
    assert!(a.view().get(&key("o")).unwrap().is_none());
}

#[test]
fn replica_whose_clock_was_set_back_continues_and_its_later_writes_win() {
    let storage = storage();
    let mut a = MstTable::open(storage.clone(), ReplicaId(1)).unwrap();
    let mut b = table(2);
    for (object, text) in [("o", "1"), ("gone", "1")] {
        a.write(vec![put(object, text)], NOW + HOUR, RID_WINDOW_MS, Durability::Now).unwrap();
    }
    exchange(&mut a, &mut b, NOW);
    let check = |a: &mut MstTable, b: &mut MstTable, text: &str| {
        write(a, put("o", text));
        write(a, delete("gone"));
        exchange(a, b, NOW);
        for table in [a, b] {
            assert_eq!(table.view().get(&key("o")).unwrap().unwrap().value, value(text));
            assert!(table.view().get(&key("gone")).unwrap().is_none());
        }
    };
    check(&mut a, &mut b, "2");
    let mut a = MstTable::open(storage, ReplicaId(1)).unwrap();
    check(&mut a, &mut b, "after a restart");
}

/// Returns the remaining lifetime of a key at `now`, in milliseconds.
fn lasts(table: &MstTable, path: &str, now: u64) -> i64 {
    let record = table.view().get(&key(path)).unwrap().unwrap();
    record.expires_unix_ms as i64 - unix_ms(now) as i64
}

fn put_for(path: &str, ttl_ms: u64) -> Command {
    let operation = Operation::Put {
        key: key(path),
        value: value("1"),
        ttl_ms: Some(ttl_ms),
        condition: Condition::None,
    };
    Command { rid: None, operation }
}

#[test]
fn ttl_keeps_its_duration_when_the_clock_steps() {
    for by_ms in [-3_600_000_i64, 3_600_000] {
        let (mut a, mut b) = (table(1), table(2));
        // More than one page of keys, all written at the same time.
        let keys: Vec<Command> = (0..1500).map(|at| put_for(&format!("k{at}"), 5000)).collect();
        a.write(keys, NOW, RID_WINDOW_MS, Durability::Now).unwrap();
        write(&mut b, put_for("of another", 5000));
        exchange(&mut a, &mut b, NOW);
        let now = NOW.saturating_add_signed(by_ms / 1000 * SECOND as i64);
        a.clock_stepped(by_ms, now).unwrap();
        let due = a.view().due(0, unix_ms(now), 10).unwrap();
        let expire = Command { rid: None, operation: Operation::Upkeep(Upkeep::Expire(due)) };
        a.write(vec![expire], now, RID_WINDOW_MS, Durability::Now).unwrap();
        assert!(a.view().get(&key("k0")).unwrap().is_some(), "it has not lived for five seconds");
        let mut written = 0;
        while let Some(moved) = a.move_deadlines(now, Durability::Now).unwrap() {
            written += moved.entries.len();
        }
        assert_eq!(written, 1500, "each once, and none of another replica");
        assert_eq!((lasts(&a, "k0", now), lasts(&a, "k1499", now)), (5000, 5000));
        a.write(vec![put_for("new", 5000)], now, RID_WINDOW_MS, Durability::Now).unwrap();
        assert_eq!(lasts(&a, "new", now), 5000);
        exchange(&mut a, &mut b, now);
        assert_eq!(lasts(&b, "k7", now), 5000, "the others hear of it");
    }
}

#[test]
fn ttls_keep_their_duration_when_the_clock_was_set_back_while_the_replica_was_down() {
    let storage = storage();
    let open = |now: u64| {
        let mut table = MstTable::open(storage.clone(), ReplicaId(1)).unwrap();
        table.clock_begins(now).unwrap();
        while table.move_deadlines(now, Durability::Now).unwrap().is_some() {}
        table
    };
    let mut a = open(NOW + HOUR);
    a.write(vec![put_for("o", 5000)], NOW + HOUR, RID_WINDOW_MS, Durability::Now).unwrap();
    let mut a = open(NOW);
    assert!((4990..=5010).contains(&lasts(&a, "o", NOW)), "{}", lasts(&a, "o", NOW));
    a.write(vec![put_for("long", 7_200_000)], NOW, RID_WINDOW_MS, Durability::Now).unwrap();
    let a = open(NOW);
    assert_eq!(lasts(&a, "long", NOW), 7_200_000, "it was right already");
}

#[test]
fn transaction_is_applied_atomically() {
    let (mut a, mut b) = (table(1), table(2));
    write(&mut a, put("gone", "1"));
    let step = |path: &str| Step::Put { key: key(path), value: value("t"), ttl_ms: None };
    let then = vec![step("p"), step("q/e"), Step::Delete { key: key("gone") }];
    let operation = Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() };
    let Outcome::Txn(done) = write(&mut a, Command { rid: None, operation }) else { panic!("a transaction") };
    assert_eq!((done.revision, done.results.len()), (4, 3));
    exchange(&mut a, &mut b, NOW);
    for (path, there) in [("p", true), ("q/e", true), ("gone", false)] {
        assert_eq!(b.view().get(&key(path)).unwrap().is_some(), there, "{path}");
    }
}

#[test]
fn malformed_messages_are_rejected_and_change_nothing() {
    let mut a = table(1);
    write(&mut a, put("o", "1"));
    let root = a.root();
    let (mut request, mut b) = (Exchange::new(ReplicaId(1)), table(2));
    let hello = request.next(&mut b, false, NOW).unwrap().unwrap();
    for at in 0..hello.len() {
        for flipped in [1, 0x40, 0xff] {
            let mut bytes = hello.to_vec();
            bytes[at] ^= flipped;
            let _ = answer(&mut a, ReplicaId(2), &bytes, NOW);
            let _ = answer(&mut a, ReplicaId(2), &bytes[..at], NOW);
            let _ = Exchange::new(ReplicaId(1)).answered(&mut b, &bytes, NOW);
        }
    }
    assert_eq!(a.root(), root);
    assert_eq!(a.view().get(&key("o")).unwrap().unwrap().value, value("1"));
}
