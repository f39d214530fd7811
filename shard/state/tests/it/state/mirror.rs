//! The fence of a mirror, and the protection of what other clients write to its target.

use odgm_shard_protocol::model::{Fence, Refusal, Step, Takeover};
use odgm_shard_state::state::{ObjectTable, Operation, Outcome};

use super::{Fixture, delete, key, lock_request, put, storage, upgrade, value};

/// Writes keys, or deletes those that start with `-`. Returns the refusal, which must have changed nothing.
fn mirror(fixture: &mut Fixture, fence: &str, takeover: Option<Takeover>, keys: &[&str]) -> Option<Refusal> {
    let step = |path: &&str| match path.strip_prefix('-') {
        Some(path) => Step::Delete { key: key(path) },
        None => Step::Put { key: key(path), value: value("mirrored"), ttl_ms: None },
    };
    let (fence, steps) = (Fence::parse(fence).unwrap(), keys.iter().map(step).collect());
    let (Outcome::Refused(refusal), changes) = fixture.run(Operation::Mirror { fence, takeover, steps })
    else {
        return None;
    };
    assert!(changes.is_empty(), "{changes:?}");
    Some(refusal)
}

#[test]
fn only_the_last_grant_that_took_over_can_write() {
    let (fixture, keep) = (&mut Fixture::new(), Some(Takeover::Keep));
    fixture.run(upgrade(false));
    for (fence, takeover, is_accepted) in [
        ("1.5", None, false),
        ("1.5", keep, true),
        ("1.5", keep, true),
        ("1.5", None, true),
        ("1.6", None, false),
        ("1.6", keep, true),
        ("1.5", None, false),
        ("1.5", Some(Takeover::Overwrite), false),
        ("2.1", keep, true),
        ("1.6", None, false),
    ] {
        let expected = (!is_accepted).then_some(Refusal::Fenced);
        assert_eq!(mirror(fixture, fence, takeover, &["a"]), expected, "{fence} {takeover:?}");
    }
}

#[test]
fn objects_of_other_clients_stay_until_they_are_deleted_or_a_mirror_may_overwrite() {
    let data = storage();
    let fixture = &mut Fixture { table: ObjectTable::open(data.clone()).unwrap(), ..Fixture::new() };
    fixture.run(upgrade(false));
    fixture.run(put("earlier", "trusted"));
    assert_eq!(mirror(fixture, "1.1", Some(Takeover::Keep), &["-earlier", "a", "b", "b/x", "own"]), None);
    let lock = Operation::Lock(lock_request("lock", "holder"));
    for operation in [put("a", "1"), put("b/y", "1"), delete("b/x"), put("c", "1"), lock, upgrade(false)] {
        fixture.run(operation);
    }
    fixture.table = ObjectTable::open(data).unwrap();
    for (write, object) in [("a", "a"), ("a/x", "a"), ("-b", "b"), ("-c", "c"), ("-lock", "lock")] {
        let refusal = mirror(fixture, "1.1", None, &["own", write]);
        assert_eq!(refusal, Some(Refusal::Foreign(key(object).object)));
    }
    fixture.run(delete("c"));
    assert_eq!(mirror(fixture, "1.1", None, &["own", "c"]), None);

    assert_eq!(mirror(fixture, "1.2", Some(Takeover::Overwrite), &["a", "lock"]), None);
    fixture.run(delete("b/y"));
    assert_eq!(mirror(fixture, "1.3", Some(Takeover::Keep), &["a", "-b"]), None);
    fixture.run(put("a", "2"));
    assert_eq!(mirror(fixture, "1.3", None, &["a"]), Some(Refusal::Foreign(key("a").object)));
}
