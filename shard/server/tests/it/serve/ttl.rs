//! Time to live, as a stock zenoh client sees it.

use std::time::Duration;

use odgm_shard_protocol::object::EntryName;
use odgm_shard_server::replication::Role;
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_shard_server::state::{IndexSource, IndexSpec, Settings};
use tokio::sync::watch;
use zenoh::sample::SampleKind;

use super::events::{next, subscribe};
use super::grid::{Grid, Setup, numbers};

fn now_ms() -> u64 {
    unix_ms(CoreRuntime::wall_clock())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_expires_soon_after_its_ttl_with_a_delete_event_and_other_keys_remain() {
    let grid = Grid::serving(1).await;
    let events = subscribe(&grid, "odgm/@ev/users/0/**").await;
    grid.command("odgm/@cmd/users/0/alice?op=put", "x").await;
    let before = now_ms();
    let reply = grid.command("odgm/@cmd/users/0/alice/lease?op=put;ttl=300ms", "x").await;
    let expires = reply.numbers().4;
    assert!((before + 300..=now_ms() + 300).contains(&expires), "{expires}");
    assert_eq!(grid.one("odgm/users/0/alice/lease").await.numbers().4, expires);
    grid.command("odgm/@cmd/users/0/session?op=put;ttl=300ms", "x").await;
    let kinds = [SampleKind::Put, SampleKind::Put, SampleKind::Put, SampleKind::Delete, SampleKind::Delete];
    let mut seen = Vec::new();
    for kind in kinds {
        let event = next(&events).await;
        assert_eq!(event.kind(), kind);
        seen.push((event.key_expr().as_str().to_owned(), numbers(&event)));
    }
    assert_eq!((seen[1].1.4, seen[1].0.as_str()), (expires, "odgm/@ev/users/0/alice/lease"));
    let gone: Vec<_> = seen[3..].iter().map(|(key, numbers)| (key.as_str(), numbers.1)).collect();
    assert_eq!(gone, [("odgm/@ev/users/0/alice/lease", 4), ("odgm/@ev/users/0/session", 5)]);
    assert_eq!(grid.one("odgm/users/0/session").await.code(), "NOT_FOUND");
    assert_eq!(grid.one("odgm/users/0/alice/lease").await.code(), "NOT_FOUND");
    assert!(grid.one("odgm/users/0/alice").await.is_ok());
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_touch_changes_the_expiry_and_a_transaction_can_set_it() {
    let grid = Grid::serving(1).await;
    let txn = r#"{"then":[{"put":{"object":"a","value":"x","ttl":"200ms"}},{"put":{"object":"b","value":"x","ttl":"200ms"}}]}"#;
    grid.command("odgm/@cmd/users/0?op=txn", txn).await;
    let touched = grid.one("odgm/@cmd/users/0/a?op=touch;ttl=none").await;
    assert_eq!((touched.numbers().3, touched.numbers().4), (2, 0));
    grid.eventually("odgm/users/0/b", |answers| !answers[0].is_ok()).await;
    assert_eq!(grid.one("odgm/users/0/a").await.text(), "x");
    assert_eq!(grid.one("odgm/@cmd/users/0/b?op=touch;ttl=1s").await.code(), "NOT_FOUND");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_serving_replica_deletes_expired_keys_and_a_new_one_catches_up() {
    let grid = Grid::start(Setup { role: Role::Following, ..Setup::default() }).await;
    let state = grid.replicas[0].state.clone();
    let mut command = super::single::put("alice", b"x");
    if let odgm_shard_server::state::Operation::Put { ttl_ms, .. } = &mut command.operation {
        *ttl_ms = Some(1);
    }
    state.apply(command);
    let until = now_ms() + 600;
    while now_ms() < until {
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(grid.one("odgm/@near/users/0/alice").await.is_ok());
    }
    state.become_(Role::Serving, None);
    grid.eventually("odgm/@near/users/0/alice", |answers| !answers[0].is_ok()).await;
    grid.close().await;
}

/// Returns a shard whose cleanup is stalled, one second after these keys have expired: the objects `lock`,
/// `counter` and `session`, the only entry of `set`, and the indexed entry of `alice`.
async fn lagging() -> Grid {
    let city =
        IndexSpec { name: "city".into(), source: IndexSource::Entry(EntryName::parse("city").unwrap()) };
    let settings = watch::Sender::new(Settings { indexes: vec![city], ..Settings::default() }).subscribe();
    let grid = Grid::start(Setup { settings, ..Setup::default() }).await;
    let txn = r#"{"then":[{"put":{"object":"stalls","value":"x","ttl":"1ms"}},
        {"put":{"object":"lock","value":"x","ttl":"2ms"}},{"put":{"object":"counter","value":"7","ttl":"2ms"}},
        {"put":{"object":"session","value":"x","ttl":"2ms"}},{"put":{"object":"session","entry":"cart","value":"x"}},
        {"put":{"object":"set","entry":"member","value":"x","ttl":"2ms"}},
        {"put":{"object":"alice","value":"x","ttl":"1h"}},{"put":{"object":"alice","entry":"city","value":"Ulm","ttl":"2ms"}}]}"#;
    assert!(grid.command("odgm/@cmd/users/0?op=txn", txn).await.is_ok());
    let promised = now_ms() + 1002;
    while now_ms() < promised {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    grid
}

#[tokio::test(flavor = "multi_thread")]
async fn no_read_shows_an_expired_key_while_the_cleanup_lags() {
    let grid = lagging().await;
    for (plane, parameter) in [("odgm", ""), ("odgm", "cons=local;"), ("odgm/@near", "")] {
        for key in ["lock", "session", "session/cart", "set", "set/member"] {
            let refusal = grid.one(&format!("{plane}/users/0/{key}?{parameter}")).await.refusal();
            assert_eq!((&refusal["code"], &refusal["entries"]), (&"NOT_FOUND".into(), &0.into()), "{key}");
        }
        for (pattern, query, expected) in [("**", "", 1), ("*", "", 1), ("*", "index=city;eq=Ulm", 0)] {
            let answers = grid.get(&format!("{plane}/users/0/{pattern}?{parameter}{query}")).await;
            assert_eq!(answers.len(), expected, "{plane} {pattern} {query}: {answers:?}");
            assert!(answers.iter().all(|answer| answer.key().ends_with("/alice")));
        }
    }
    assert_eq!(grid.replicas[0].state.history().last, 8, "nothing was deleted");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_finds_an_expired_key_while_the_cleanup_lags() {
    let grid = lagging().await;
    assert!(grid.command("odgm/@cmd/users/0/lock?op=put;if_absent=1", "mine").await.is_ok());
    assert_eq!(grid.one("odgm/@cmd/users/0/counter?op=increment").await.text(), "1");
    assert_eq!(grid.one("odgm/@cmd/users/0/alice/city?op=touch;ttl=1h").await.code(), "NOT_FOUND");
    let txn = r#"{"if":[{"object":"set","absent":true}],"then":[{"put":{"object":"session","entry":"new","value":"y"}}]}"#;
    assert!(grid.command("odgm/@cmd/users/0?op=txn", txn).await.text().contains(r#""branch":"then""#));
    let answers = grid.get("odgm/users/0/**").await;
    let keys: Vec<_> =
        answers.iter().map(|answer| answer.key().trim_start_matches("odgm/users/0/")).collect();
    assert_eq!(keys, ["alice", "counter", "lock", "session/new"]);
    grid.close().await;
}
