//! Locks and claims that wait on the serving replica, and the formats that they require.

use odgm_shard_server::cluster::program::{APPLICATION_COMMANDS, BOUNDED_COMMANDS};
use odgm_shard_server::replication::Role;
use serde_json::Value;

use super::grid::{Grid, OTHER_NODE};

const DOCK: &str = "odgm/@cmd/users/0/dock";

async fn upgraded() -> Grid {
    let grid = Grid::serving(1).await;
    grid.replicas[0].shard.allow_formats(APPLICATION_COMMANDS);
    grid
}

/// Waits until this many callers wait for the lock. A probe joins the queue and leaves it again.
async fn await_waiters(grid: &Grid, waiters: u64) {
    loop {
        let probe = format!("{DOCK}?op=lock;ttl=1h;rid=probe");
        let position = grid.one(&format!("{probe};wait=1ms")).await.refusal()["position"].clone();
        assert_eq!(grid.one(&format!("{probe};wait=0")).await.code(), "LOCKED");
        if position == waiters + 1 {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_commands_are_rejected_until_all_nodes_can_apply_them() {
    let grid = Grid::serving(1).await;
    let txn = r#"{"then": [{"merge": {"object": "b", "patch": 1}}]}"#;
    for (formats, is_accepted) in [(BOUNDED_COMMANDS, false), (APPLICATION_COMMANDS, true)] {
        grid.replicas[0].shard.allow_formats(formats);
        for (request, payload) in [
            ("/a?op=put;if_created=0", "1"),
            ("/a?op=merge", "1"),
            ("/a?op=touch;ttl=1h;if_present=1", ""),
            ("/a?op=increment;if_present=1", ""),
            ("/dock?op=lock;ttl=1h", ""),
            ("?op=claim;ttl=1h", ""),
            ("?op=txn", txn),
        ] {
            let answer = grid.command(&format!("odgm/@cmd/users/0{request}"), payload).await;
            assert!(if is_accepted { answer.is_ok() } else { answer.code() == "BUSY" }, "{request}");
        }
        assert!(grid.command("odgm/@cmd/users/0/c?op=put;if_revision=0", "").await.is_ok() != is_accepted);
    }
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_request_is_answered_by_the_release_and_dismissed_by_a_new_leader() {
    let grid = upgraded().await;
    assert_eq!(grid.command(&format!("{DOCK}?op=lock;ttl=1h"), "a").await.text(), "1");
    assert_eq!(grid.one(&format!("{DOCK}?op=lock;ttl=1h;timeout=200ms")).await.code(), "LOCKED");
    let waiting = format!("{DOCK}?op=lock;ttl=1h;wait=1h");
    let (granted, ()) = tokio::join!(grid.command(&waiting, "b"), async {
        await_waiters(&grid, 1).await;
        assert!(grid.one(&format!("{DOCK}?op=delete;if_created=1")).await.is_ok());
    });
    assert_eq!((granted.text().as_str(), granted.numbers().2), ("3", 3));
    assert_eq!(grid.one("odgm/users/0/dock").await.text(), "b", "the caller without a request id has left");
    let (dismissed, ()) = tokio::join!(grid.command(&waiting, "c"), async {
        await_waiters(&grid, 1).await;
        grid.replicas[0].state.become_(Role::Following, Some(OTHER_NODE));
    });
    assert_eq!(dismissed.code(), "UNAVAILABLE");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_claims_get_new_objects_and_expired_claims() {
    let grid = upgraded().await;
    let claim = async |ttl: &str| {
        let answer = grid.one(&format!("odgm/@cmd/users/0?op=claim;ttl={ttl};wait=1h")).await;
        serde_json::from_str::<Value>(&answer.text()).unwrap()["object"].clone()
    };
    let (first, ()) = tokio::join!(claim("300ms"), async {
        assert_eq!(grid.one("odgm/@cmd/users/0?op=claim;ttl=1h;wait=100ms").await.code(), "NOT_FOUND");
        assert!(grid.command("odgm/@cmd/users/0/order?op=put", "work").await.is_ok());
    });
    assert_eq!([first, claim("1h").await], ["order", "order"]);
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_finds_its_claim_and_a_peek_withdraws_one() {
    let grid = upgraded().await;
    let claim = async |rest: &str| grid.one(&format!("odgm/@cmd/users/0?op=claim;ttl=1h;{rest}")).await;
    assert_eq!(claim("max_attempts=2").await.code(), "UNSUPPORTED");
    grid.command("odgm/@cmd/users/0/order?op=put", "work").await;
    assert_eq!(grid.one("odgm/@cmd/users/*?op=peek").await.text(), r#"{"partition":0}"#);
    assert_eq!(claim("rid=a").await.text(), claim("rid=a").await.text());
    let withdraw = async {
        loop {
            assert_eq!(grid.one("odgm/@cmd/users/*?op=peek;rid=b").await.code(), "NOT_FOUND");
        }
    };
    tokio::select! {
    withdrawn = claim("rid=b;wait=1h") => assert_eq!(withdrawn.code(), "NOT_FOUND"),
    () = withdraw => {}
    }
    grid.close().await;
}
