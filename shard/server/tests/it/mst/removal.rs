//! Objects that are too large to be deleted in one batch.

use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::replication::mst::{Exchange, MstTable, answer};
use odgm_shard_server::runtime::unix_ms;
use odgm_shard_server::state::{Command, Condition, Due, Operation, Outcome, Selection, Share, Upkeep};
use odgm_storage::data::Durability;

use super::{NOW, RID_WINDOW_MS, SECOND, delete, key, put, storage, table, value};

/// Maximum number of entries that one batch removes.
const AT_ONCE: usize = 10_000;

fn command(operation: Operation) -> Command {
    Command { rid: None, operation }
}

fn upkeep(upkeep: Upkeep) -> Command {
    command(Operation::Upkeep(upkeep))
}

fn write(table: &mut MstTable, commands: Vec<Command>, now: u64) -> (Vec<Outcome>, usize) {
    let written = table.write(commands, now, RID_WINDOW_MS, Durability::Now).unwrap();
    (written.outcomes, written.changes.len())
}

fn exchange(a: &mut MstTable, b: &mut MstTable, now: u64) {
    let mut exchange = Exchange::new(b.replica());
    while let Some(request) = exchange.next(a, true, now).unwrap() {
        let (response, _) = answer(b, a.replica(), &request, now).unwrap();
        exchange.answered(a, &response, now).unwrap();
    }
}

fn entries(table: &MstTable) -> Vec<String> {
    let (view, all) = (table.view(), Selection::all());
    let names = view.list(&all, None).map(|row| row.unwrap().0.entry.map(|entry| entry.to_string()));
    names.map(Option::unwrap_or_default).collect()
}

fn finish(table: &mut MstTable, now: u64) {
    while table.view().has_deletions() {
        assert!(write(table, vec![upkeep(Upkeep::RemoveEntries)], now).1 <= AT_ONCE);
    }
}

#[test]
fn large_object_disappears_immediately_on_each_replica_and_only_newer_entries_survive() {
    let due = Due { key: key("set"), expires_unix_ms: unix_ms(NOW) + 1000 };
    for deletion in [delete("set"), upkeep(Upkeep::Expire(vec![due]))] {
        let store = storage();
        let (mut a, mut b) = (MstTable::open(store.clone(), ReplicaId(1)).unwrap(), table(2));
        let own = Operation::Put {
            key: key("set"),
            value: value("v"),
            ttl_ms: Some(1000),
            condition: Condition::None,
        };
        let filled = (0..AT_ONCE + 2_500).map(|n| put(&format!("set/e{n:05}"), "v"));
        write(&mut a, filled.chain([command(own), upkeep(Upkeep::Limit(Share::default()))]).collect(), NOW);
        write(&mut b, vec![upkeep(Upkeep::Limit(Share::default()))], NOW);
        exchange(&mut a, &mut b, NOW);

        assert!(write(&mut a, vec![deletion], NOW + 2 * SECOND).1 <= AT_ONCE + 2);
        a = MstTable::open(store, ReplicaId(1)).unwrap();
        assert!(a.view().has_deletions());
        assert_eq!((entries(&a), a.view().head(&key("set").object).unwrap()), (vec![], None));
        let now = NOW + 3 * SECOND;
        let touch = command(Operation::Touch { key: key("set/e12001"), ttl_ms: None });
        assert!(matches!(write(&mut a, vec![touch], now).0[0], Outcome::Refused(_)));
        write(&mut a, vec![put("set/e12002", "again")], now);
        write(&mut b, vec![put("set/e12003", "meanwhile")], now);
        exchange(&mut a, &mut b, now);
        assert!(b.view().has_deletions());
        let expected = ["e12002", "e12003"];
        assert!(entries(&a) == expected && entries(&b) == expected);

        // One replica finishes and drops the tombstone, while the other still stores the entries that it
        // covers.
        let now = NOW + 4 * SECOND;
        finish(&mut b, now);
        assert_eq!([&mut a, &mut b].map(|table| table.collect_tombstones_until(now).unwrap()), [0, 1]);
        exchange(&mut a, &mut b, now);
        exchange(&mut b, &mut a, now);
        finish(&mut a, now);
        assert_eq!(a.collect_tombstones_until(now).unwrap(), 1);
        assert!(entries(&a) == expected && entries(&b) == expected);
        assert_eq!((a.root(), a.view().usage().unwrap()), (b.root(), b.view().usage().unwrap()));
        assert_eq!(a.view().usage().unwrap().keys, 2);
    }
}
