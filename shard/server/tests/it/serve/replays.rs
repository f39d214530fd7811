//! Replays of the history, as a stock zenoh client sees them.

use odgm_shard_server::state::{Retain, Settings};
use tokio::sync::watch;
use zenoh::bytes::Encoding;
use zenoh::sample::SampleKind;

use super::grid::{Answer, Grid, INCARNATION_HEX, Setup};
use super::single::put;

fn revisions(answers: &[Answer]) -> Vec<u64> {
    answers.iter().filter(|answer| answer.is_ok()).map(|answer| answer.numbers().1).collect()
}

async fn filled() -> Grid {
    let grid = Grid::serving(1).await;
    let state = &grid.replicas[0].state;
    for key in ["alice", "alice/name", "bob", "alice", "bob/name"] {
        state.apply(put(key, b"x"));
    }
    grid.one("odgm/@cmd/users/0/alice?op=delete").await;
    grid
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_returns_every_change_once_in_order_and_the_next_revision() {
    let grid = filled().await;
    let answers = grid.get("odgm/@ev/users/0/**?from=1;end=1").await;
    assert_eq!(revisions(&answers), [1, 2, 3, 4, 5, 6, 7]);
    let kinds: Vec<_> = answers[..7].iter().map(|answer| answer.sample().kind()).collect();
    assert_eq!(kinds[5..], [SampleKind::Delete, SampleKind::Delete]);
    assert_eq!(answers[5].key(), "odgm/@ev/users/0/alice/name");
    assert!(answers.iter().take(7).all(|answer| answer.sample().timestamp().is_some()));
    let end = answers[7].refusal();
    assert_eq!((&end["code"], &end["revision"], &end["count"]), (&"END".into(), &7.into(), &7.into()));
    assert_eq!((&end["next"], &end["incarnation"]), (&"8".into(), &INCARNATION_HEX.into()));
    let page = grid.get("odgm/@ev/users/0/**?from=3;limit=2;end=1").await;
    assert_eq!((revisions(&page), &page[2].refusal()["next"]), (vec![3, 4], &"5".into()));
    let none = grid.get("odgm/@ev/users/0/**?from=8;end=1").await;
    assert_eq!((none.len(), &none[0].refusal()["next"]), (1, &"8".into()));
    assert_eq!(revisions(&grid.get("odgm/@ev/users/*/**").await), [1, 2, 3, 4, 5, 6, 7]);
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_returns_only_the_requested_keys() {
    let grid = filled().await;
    for (key, expected) in [
        ("alice", vec![1, 4, 7]),
        ("alice/**", vec![1, 2, 4, 6, 7]),
        ("*", vec![1, 3, 4, 7]),
        ("*/name", vec![2, 5, 6]),
        ("nobody", vec![]),
    ] {
        let answers = grid.get(&format!("odgm/@ev/users/0/{key}?from=1")).await;
        assert_eq!(revisions(&answers), expected, "{key}");
    }
    let page = grid.get("odgm/@ev/users/0/bob/**?from=1;limit=1;end=1").await;
    assert_eq!((revisions(&page), &page[1].refusal()["next"]), (vec![3], &"5".into()));
    grid.close().await;
}

/// A change as zenoh-ext deserializes it from a pack: key, revision, created revision, version, expires,
/// time, deleted, encoding, payload, attachment.
type Packed = (String, u64, u64, u64, u64, u64, bool, String, Vec<u8>, Vec<u8>);

fn unpack(answer: &Answer) -> Vec<Packed> {
    let (format, changes): (u8, Vec<Packed>) = zenoh_ext::z_deserialize(answer.sample().payload()).unwrap();
    assert_eq!(format, 1);
    changes
}

/// Converts an individual reply to its packed representation.
fn pack(answer: &Answer) -> Packed {
    let (sample, (_, revision, created, version, expires, _, user)) = (answer.sample(), answer.numbers());
    let key = answer.key().strip_prefix("odgm/@ev/users/0/").unwrap().to_owned();
    let time = sample.timestamp().unwrap().get_time().as_u64();
    let is_plain = *sample.encoding() == Encoding::ZENOH_BYTES;
    let encoding = if is_plain { String::new() } else { sample.encoding().to_string() };
    let (deleted, payload) = (sample.kind() == SampleKind::Delete, sample.payload().to_bytes().to_vec());
    (key, revision, created, version, expires, time, deleted, encoding, payload, user)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_packed_replay_matches_the_individual_replies() {
    let grid = filled().await;
    let value = Some(("text".into(), Encoding::TEXT_PLAIN, Some(&b"tag"[..])));
    grid.send("odgm/@cmd/users/0/alice/name?op=put;ttl=1h", value).await;
    for selector in [
        "odgm/@ev/users/0/**?from=1",
        "odgm/@ev/users/0/**?from=3;limit=2",
        "odgm/@ev/users/0/**?from=3;limit=6",
        "odgm/@ev/users/0/**?from=9",
        "odgm/@ev/users/0/alice?from=1;limit=2",
        "odgm/@ev/users/0/alice/**?from=1",
        "odgm/@ev/users/0/bob/**?from=1;limit=1",
        "odgm/@ev/users/0/$*b/*?from=1",
        "odgm/@ev/users/0/nobody?from=1",
        "odgm/@ev/users/*/alice/**?limit=3",
    ] {
        let single = grid.get(&format!("{selector};end=1")).await;
        let packed = grid.get(&format!("{selector};end=1;pack=1")).await;
        let (end, single) = single.split_last().unwrap();
        let (packed_end, packs) = packed.split_last().unwrap();
        assert_eq!(packed_end.refusal(), end.refusal(), "{selector}");
        assert_eq!(packs.len(), usize::from(!single.is_empty()), "{selector}");
        let expected: Vec<_> = single.iter().map(pack).collect();
        assert_eq!(packs.iter().flat_map(unpack).collect::<Vec<_>>(), expected, "{selector}");
        if let (Some(pack), Some(last)) = (packs.last(), single.last()) {
            assert_eq!((pack.key(), pack.sample().timestamp()), (last.key(), last.sample().timestamp()));
            assert_eq!((pack.numbers().1, pack.numbers().5), (last.numbers().1, last.numbers().5));
        }
    }
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pack_is_bounded_and_holds_at_least_one_change() {
    let grid = Grid::serving(1).await;
    let state = &grid.replicas[0].state;
    static LARGE: [u8; 200_000] = [b'v'; 200_000];
    let changes = [("small", 5000, 16), ("large", 3, LARGE.len()), ("small", 1, 16)];
    for (key, count, bytes) in changes {
        (0..count).for_each(|_| drop(state.apply(put(key, &LARGE[..bytes]))));
    }
    let answers = grid.get("odgm/@ev/users/0/**?from=1;pack=1").await;
    assert!(answers.iter().all(|pack| pack.sample().payload().len() < (64 << 10) + 200_200));
    let packs: Vec<_> = answers.iter().map(unpack).collect();
    assert!(packs.iter().flatten().map(|change| change.1).eq(1..=5004));
    let small = packs.iter().filter(|pack| pack.iter().all(|change| change.0 == "small")).count();
    assert!((2..20).contains(&small), "{small} packs of small changes");
    assert!(packs.len() - small >= 3, "no two large ones are in one pack");
    // Changes of a rarely written key are returned, however much history must be scanned for them.
    let rare = grid.get("odgm/@ev/users/0/large?from=1;limit=2;pack=1;end=1").await;
    assert_eq!(rare.last().unwrap().refusal()["next"], "5003");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_outside_the_retained_history_or_incarnation_fails_with_compacted() {
    let retain = Retain { count: 3, ..Retain::default() };
    let settings = watch::Sender::new(Settings { history: Some(retain), ..Settings::default() });
    let grid = Grid::start(Setup { settings: settings.subscribe(), ..Setup::default() }).await;
    grid.eventually("odgm/@cmd/users/0/alice?op=increment", |_| grid.replicas[0].state.history().oldest > 1)
        .await;
    let oldest = grid.replicas[0].state.history().oldest;
    let refused = grid.one(&format!("odgm/@ev/users/0/**?from={}", oldest - 1)).await.refusal();
    assert_eq!((&refused["code"], &refused["oldest"]), (&"COMPACTED".into(), &oldest.into()));
    let kept = grid.get(&format!("odgm/@ev/users/0/**?from={oldest}")).await;
    assert_eq!(revisions(&kept), [oldest, oldest + 1, oldest + 2]);
    let ahead = grid.one(&format!("odgm/@ev/users/0/**?from={}", oldest + 4)).await.refusal();
    assert_eq!(ahead["code"], "COMPACTED", "the caller has seen a revision that the partition lacks");
    let other = format!("odgm/@ev/users/0/**?from={oldest};incarnation={}", "0".repeat(32));
    let refused = grid.one(&other).await.refusal();
    assert_eq!((&refused["code"], &refused["oldest"]), (&"COMPACTED".into(), &oldest.into()));
    let same = format!("odgm/@ev/users/0/**?from={oldest};incarnation={INCARNATION_HEX}");
    assert_eq!(grid.get(&same).await.len(), 3);
    settings.send_replace(Settings { history: None, ..Settings::default() });
    grid.eventually("odgm/@ev/users/0/**?from=1", |answers| {
        !answers[0].is_ok() && answers[0].code() == "UNSUPPORTED"
    })
    .await;
    grid.close().await;
}
