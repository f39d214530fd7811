//! Compares packs with zenoh-ext's own serialization, and tests malformed input.

use bytes::Bytes;
use odgm_shard_protocol::model::{Change, ChangeKind};
use odgm_shard_protocol::object::Value;
use odgm_shard_protocol::protocol::{Attachment, ReplyEncoder, pack, partition_clock};
use proptest::prelude::*;

use super::{key, keys, shard};

/// A row as a language binding decodes it.
type Row = (String, u64, u64, u64, u64, u64, bool, String, Vec<u8>, Vec<u8>);

fn change(path: (&str, Option<&str>), kind: ChangeKind) -> Change {
    let key = key(path.0, path.1);
    Change {
        origin: Default::default(),
        key,
        revision: 5,
        created_revision: 2,
        version: 3,
        expires_unix_ms: 4,
        time: 6,
        kind,
    }
}

fn put() -> Change {
    let value = Value { payload: "v".into(), encoding: "a/b".into(), attachment: Some("tag".into()) };
    change(("alice", Some("e")), ChangeKind::Put(value))
}

fn any_change() -> impl Strategy<Value = Change> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from);
    let value = (bytes(), "[a-z/;]{0,130}", prop::option::of(bytes().prop_filter("none", |b| !b.is_empty())))
        .prop_map(|(payload, encoding, attachment)| Value { payload, encoding, attachment });
    let kind = prop_oneof![value.prop_map(ChangeKind::Put), Just(ChangeKind::Delete)];
    (any::<[u64; 5]>(), "[a-zü]{1,90}", prop::option::of("[a-zü]{1,90}"), kind).prop_map(
        |([revision, created_revision, version, expires_unix_ms, time], object, entry, kind)| {
            let key = key(&object, entry.as_deref());
            Change {
                origin: Default::default(),
                key,
                revision,
                created_revision,
                version,
                expires_unix_ms,
                time,
                kind,
            }
        },
    )
}

fn row(change: &Change) -> Row {
    let entry = change.key.entry.as_ref().map(|entry| format!("/{entry}")).unwrap_or_default();
    let (deleted, value) = match &change.kind {
        ChangeKind::Put(value) => (false, value.clone()),
        ChangeKind::Delete => (true, Value::default()),
    };
    (
        format!("{}{entry}", change.key.object),
        change.revision,
        change.created_revision,
        change.version,
        change.expires_unix_ms,
        change.time,
        deleted,
        value.encoding,
        value.payload.to_vec(),
        value.attachment.unwrap_or_default().to_vec(),
    )
}

proptest! {
    #[test]
    fn pack_matches_zenoh_ext_serialization_of_its_rows(changes in prop::collection::vec(any_change(), 0..40)) {
        let payload = pack::encode(&changes);
        let rows: Vec<Row> = changes.iter().map(row).collect();
        let theirs = zenoh_ext::z_serialize(&(1_u8, rows));
        prop_assert_eq!(&payload[..], &theirs.to_bytes()[..]);
        prop_assert!(changes.iter().map(pack::weight).sum::<usize>() + 11 >= payload.len());
        prop_assert_eq!(pack::decode(&payload), Some(changes));
    }

    #[test]
    fn decoding_garbage_as_a_pack_does_not_panic(
        changes in prop::collection::vec(any_change(), 1..4),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        bytes in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let mut damaged = pack::encode(&changes).to_vec();
        for (at, byte) in damage {
            let at = at.index(damaged.len());
            damaged[at] = byte;
        }
        for bytes in [damaged, [&[1], &bytes[..]].concat(), bytes] {
            if let Some(changes) = pack::decode(&bytes.into()) {
                prop_assert_eq!(pack::decode(&pack::encode(&changes)), Some(changes));
            }
        }
    }
}

#[test]
fn pack_encodes_to_the_expected_bytes() {
    let payload = pack::encode(&[put(), change(("bob", None), ChangeKind::Delete)]);
    let numbers = "05000000000000000200000000000000030000000000000004000000000000000600000000000000";
    let put = ["07616c6963652f65", numbers, "00", "03612f62", "0176", "03746167"].concat();
    let delete = ["03626f62", numbers, "01", "00", "00", "00"].concat();
    let hex: String = payload.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, ["01", "02", &put, &delete].concat());
}

#[test]
fn pack_that_is_truncated_extended_or_overstates_its_count_is_rejected() {
    let whole = pack::encode(&[put(), put()]);
    for length in 0..whole.len() {
        assert_eq!(pack::decode(&whole.slice(..length)), None, "{length}");
    }
    assert_eq!(pack::decode(&[&whole[..], b"x"].concat().into()), None);
    assert_eq!(pack::decode(&[&[2], &whole[1..]].concat().into()), None);
    let most = [&[1], &[0xff; 9][..], &[1], &whole[2..]].concat();
    assert_eq!(pack::decode(&most.into()), None);
}

#[test]
fn decoded_values_share_memory_with_the_pack() {
    let payload = pack::encode(&[put()]);
    let ChangeKind::Put(value) = pack::decode(&payload).unwrap().remove(0).kind else { panic!() };
    assert!(payload.as_ptr_range().contains(&value.payload.as_ptr()));
}

#[test]
fn pack_has_the_key_timestamp_and_revision_of_its_last_change() {
    let encoder = ReplyEncoder::new(keys(), shard(3), [0xab; 16]);
    let mut last = change(("alice", None), ChangeKind::Delete);
    (last.revision, last.time) = (9, 10);
    let sample = encoder.pack(vec![put(), last.clone()]);
    assert_eq!((sample.key.as_str(), sample.encoding.as_str()), ("odgm/@ev/users/3/alice", pack::ENCODING));
    let timestamp = sample.timestamp.unwrap();
    assert_eq!((timestamp.time, timestamp.clock), (10, partition_clock([0xab; 16], shard(3).partition)));
    let attachment = Attachment::decode(sample.attachment.as_ref().unwrap()).unwrap();
    assert_eq!((attachment.revision, attachment.incarnation), (9, [0xab; 16]));
    assert_eq!(pack::decode(sample.payload.as_ref().unwrap()), Some(vec![put(), last.clone()]));
    let alone = encoder.without_object_numbers().pack(vec![last]);
    let changes = pack::decode(alone.payload.as_ref().unwrap()).unwrap();
    assert_eq!((changes[0].revision, changes[0].created_revision, changes[0].version), (9, 0, 0));
}
