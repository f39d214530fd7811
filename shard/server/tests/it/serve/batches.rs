//! Many requests in one query, encoded with zenoh-ext's serialization.

use serde_json::Value;
use zenoh::bytes::ZBytes;
use zenoh_ext::{z_deserialize, z_serialize};

use super::grid::{Answer, Grid};
use super::single::put;

type Results = Vec<(u8, u64, String, Vec<u8>, Vec<u8>)>;

/// Encodes requests given as key, parameters and payload.
fn batch(requests: &[(&str, &str, &str)]) -> ZBytes {
    let request = |(key, parameters, payload): &(&str, &str, &str)| {
        (
            key.to_string(),
            parameters.to_string(),
            String::new(),
            payload.as_bytes().to_vec(),
            Vec::<u8>::new(),
        )
    };
    z_serialize(&(1_u8, Vec::from_iter(requests.iter().map(request))))
}

fn results(answer: &Answer) -> Results {
    z_deserialize::<(u8, Vec<u8>, Results)>(answer.sample().payload()).unwrap().2
}

/// Returns the payload or the code of each result, and `-` for no reply.
fn texts(answer: &Answer) -> Vec<String> {
    let text = |(status, _, _, payload, _): (u8, u64, String, Vec<u8>, Vec<u8>)| match status {
        0 => String::from_utf8(payload).unwrap(),
        1 => serde_json::from_slice::<Value>(&payload).unwrap()["code"].as_str().unwrap().to_owned(),
        _ => "-".to_owned(),
    };
    results(answer).into_iter().map(text).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_has_its_own_condition_request_id_and_result() {
    let grid = Grid::serving(1).await;
    let commands = batch(&[
        ("alice", "op=put;if_absent=1;rid=1", "one"),
        ("alice", "op=put;if_absent=1;rid=2", "two"),
        ("n", "op=increment;by=5;rid=3", ""),
        ("n", "op=frob", ""),
        ("n", "op=batch", ""),
        ("n", "op=increment;rid=4", ""),
    ]);
    let invalid = "INVALID_PARAMETER";
    for _ in 0..2 {
        let answer = grid.command("odgm/@cmd/users/0?op=batch", commands.clone()).await;
        assert_eq!(texts(&answer), ["", "EXISTS", "5", invalid, invalid, "6"]);
    }
    assert_eq!(grid.one("odgm/@cmd/users/0/n?op=increment;by=5;rid=3").await.text(), "5");
    assert_eq!(grid.one("odgm/users/0/alice").await.text(), "one");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_reads_returns_what_single_reads_return_and_runs_no_command() {
    let grid = Grid::serving(1).await;
    grid.replicas[0].state.apply(put("alice/mail", b"a@b"));
    let reads = batch(&[
        ("alice/mail", "", ""),
        ("bob", "", ""),
        ("bob", "missing=empty", ""),
        ("alice", "end=1", ""),
        ("alice", "op=delete", ""),
    ]);
    for key in ["odgm/users/0?op=batch", "odgm/@near/users/0?op=batch"] {
        let answer = grid.command(key, reads.clone()).await;
        assert_eq!(texts(&answer), ["a@b", "NOT_FOUND", "-", "INVALID_PARAMETER", "INVALID_PARAMETER"]);
        let ((_, time, _, _, attachment), single) =
            (results(&answer).remove(0), grid.one("odgm/users/0/alice/mail").await);
        assert_eq!(attachment, single.sample().attachment().unwrap().to_bytes().as_ref());
        assert_eq!(time, single.sample().timestamp().unwrap().get_time().as_u64());
    }
    let read = grid.command("odgm/@cmd/users/0?op=batch", batch(&[("alice/mail", "", "")])).await;
    assert_eq!(texts(&read), ["INVALID_PARAMETER"], "the permission to write reveals no value");
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_batch_is_refused_and_changes_nothing() {
    let grid = Grid::serving(1).await;
    let valid = ("arm-1", "op=put", "x");
    let whole = batch(&[valid]).to_bytes().into_owned();
    let mut refused = vec![
        ("0/arm-$*/**?op=batch", batch(&[valid, ("leg-1", "op=put", "x")]), "FORBIDDEN"),
        ("0/arm-1?op=batch", batch(&[valid, ("arm-1/speed", "op=put", "x")]), "FORBIDDEN"),
        ("0/arm-$*/**?op=batch", batch(&[valid, ("arm-$*", "op=put", "x")]), "INVALID_KEY"),
        ("*?op=batch", batch(&[valid]), "INVALID_KEY"),
        ("0/arm-$*/**?op=batch;scope=node", batch(&[valid, ("leg-1", "op=put", "x")]), "FORBIDDEN"),
        ("0?op=batch;scope=all", batch(&[valid]), "INVALID_PARAMETER"),
        ("0?op=batch;rid=1", batch(&[valid]), "INVALID_PARAMETER"),
        ("0?op=batch", batch(&[]), "INVALID_PARAMETER"),
        ("0?op=batch", batch(&[valid; 1025]), "TOO_LARGE"),
        ("0?op=batch", [&whole[..], b"x"].concat().into(), "INVALID_PARAMETER"),
    ];
    refused.extend((0..whole.len()).map(|end| ("0?op=batch", whole[..end].into(), "INVALID_PARAMETER")));
    for (selector, payload, code) in refused {
        assert_eq!(
            grid.command(&format!("odgm/@cmd/users/{selector}"), payload).await.code(),
            code,
            "{selector}"
        );
    }
    assert_eq!(grid.get("odgm/users/0/**").await.len(), 0);
    let done = grid.command("odgm/@cmd/users/0/arm-$*/**?op=batch", batch(&[valid; 1024])).await;
    assert_eq!((done.key(), texts(&done)), ("odgm/@cmd/users/0/arm-1", vec![String::new(); 1024]));
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_objects_of_other_partitions_and_the_reads_beyond_the_size_limit_are_refused() {
    let grid = Grid::serving(4).await;
    grid.replicas[3].state.apply(put("alice", vec![b'x'; 3 << 20].leak()));
    let answer = grid.command("odgm/users/3?op=batch", batch(&[("alice", "", ""); 3])).await;
    assert_eq!(Vec::from_iter(texts(&answer).iter().map(String::len)), [3 << 20, 3 << 20, "BUSY".len()]);
    let answer = grid.command("odgm/users/0?op=batch", batch(&[("alice", "", "")])).await;
    assert_eq!(texts(&answer), ["WRONG_PARTITION"]);
    grid.close().await;
}
