//! A salvage corrects the derived rows, and writes no others.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use odgm_shard_state::state::{
    Condition, IndexSource, IndexSpec, ObjectTable, Operation, Settings, Upkeep, salvage,
};
use odgm_storage::data::{Direction, Durability, Keyspace, WriteBatch};

use super::{Fixture, key, storage, upgrade, value};

#[test]
fn only_the_wrong_rows_are_written() {
    let data = storage();
    let mut fixture = Fixture { table: ObjectTable::open(data.clone()).unwrap(), ..Fixture::new() };
    let indexes = vec![IndexSpec { name: "n".into(), source: IndexSource::Path(String::new()) }];
    fixture.run(upgrade(false));
    fixture.run(Operation::Upkeep(Upkeep::Configure(Settings { history: None, indexes })));
    fixture.run(Operation::Upkeep(Upkeep::IndexStep));
    let claim = || Operation::Claim { worker: value("worker"), ttl_ms: 3_000 };
    fixture.run(claim());
    for number in 0..300 {
        let (key, value) = (key(&format!("job{number:03}")), value(&number.to_string()));
        fixture.run(Operation::Put { key, value, ttl_ms: Some(60_000), condition: Condition::None });
    }
    // Deadlines and indexes.
    let rows = || {
        let view = data.view();
        let rows =
            view.scan(Keyspace::Index, Unbounded, Excluded(Bytes::from_static(&[4])), Direction::Forward);
        rows.map(Result::unwrap).collect::<Vec<_>>()
    };
    let (mut expected, mut damage) = (rows(), WriteBatch::default());
    damage.delete(Keyspace::Data, &b"job000\0\x01"[..]);
    expected.iter().skip(50).step_by(100).for_each(|(key, _)| damage.delete(Keyspace::Index, key.clone()));
    data.write(damage, Durability::Later).unwrap();
    expected.retain(|(key, _)| !key.windows(6).any(|id| id == b"job000"));

    let written = || data.statistics().operations.puts + data.statistics().operations.deletes;
    let before = written();
    salvage::rebuild(&*data, &[]).unwrap();
    assert_eq!((rows(), expected.len()), (expected, 3 * 299));
    assert!(written() - before < 30, "{}", written() - before);
    fixture.table = ObjectTable::open(data).unwrap();
    assert_eq!(fixture.run(claim()).1[0].key, key("job001/claim"));
}
