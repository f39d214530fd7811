//! Captured keys under access control, for clients, peers and routers.

use odgm_harness::{Cluster, Setup, eventually, stderr};
use tokio::task::block_in_place;
use zenoh::Session;

use super::{await_capture, history, put, values};
use crate::access::cluster::secret;
use crate::zenoh_client::ask;

const ACCESS: &str = "access={
  users: {
    admin: {password: password of admin, roles: [admin]},
    reader: {password: password of reader, roles: [reader]},
    site: {password: password of site, roles: [site]},
    other: {password: password of other, roles: [other]}},
  roles: {
    site: [{collections: [fleet], objects: [site1%2F], allow: [read, write]}],
    other: [{collections: [other], allow: [read, write, admin]}]}}";

async fn open(mode: &str, endpoints: &[String], user: &str) -> Session {
    let mut config = zenoh::Config::default();
    for (key, value) in [
        ("mode", format!("{mode:?}")),
        ("connect/endpoints", format!("{endpoints:?}")),
        ("connect/timeout_ms", "-1".to_owned()),
        ("listen/endpoints", "[]".to_owned()),
        ("scouting/multicast/enabled", "false".to_owned()),
        ("transport/auth/usrpwd", format!("{{user: {user:?}, password: 'password of {user}'}}")),
    ] {
        config.insert_json5(key, &value).unwrap();
    }
    zenoh::open(config).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_roles_of_a_collection_cover_the_keys_that_it_captures_at_run_time() {
    let dir = tempfile::tempdir().unwrap();
    let settings = vec![ACCESS.to_owned(), secret(&dir, "a")];
    let cluster = block_in_place(|| Cluster::start(&Setup { partitions: 1, settings, ..Setup::default() }));
    let endpoints = cluster.endpoints();
    let create = |user: &str, name: &str, keys: &str| {
        let file = dir.path().join(user);
        std::fs::write(&file, format!("password of {user}")).unwrap();
        let login = ["--user", user, "--password-file", file.to_str().unwrap()];
        block_in_place(|| {
            cluster[0].run(&[&["collection", "create", name, "--capture", keys], &login[..]].concat())
        })
    };
    let refused = stderr(&create("other", "other", "fleet/**"));
    assert!(refused.contains("may capture only keys under other/"), "{refused}");
    let created = create("admin", "fleet", "fleet/**");
    assert!(created.status.success(), "{created:?}");
    let is_replaced = async || cluster.iter().all(|node| node.log().contains("captured keys changed"));
    eventually("all nodes have new rules", is_replaced).await;

    let mut writers = vec![("peer", open("peer", &endpoints, "admin").await)];
    writers.push(("router", open("router", &endpoints, "admin").await));
    for (name, endpoint) in ["a", "b", "c"].into_iter().zip(&endpoints) {
        writers.push((name, open("client", std::slice::from_ref(endpoint), "admin").await));
    }
    for (name, writer) in &writers {
        await_capture(writer, "fleet").await;
        for robot in 0..8 {
            let key = format!("fleet/{name}/{robot}");
            put(writer, &key, "1").await;
            assert_eq!(history(writer, &key).await, ["1"], "{key}");
        }
    }
    for user in ["reader", "site", "other"] {
        let session = open("client", &endpoints[1..2], user).await;
        put(&session, &format!("fleet/site1/{user}"), "1").await;
        put(&session, &format!("fleet/site2/{user}"), "1").await;
        let own = values(&session, "fleet/site1/*").await;
        assert_eq!(own.len(), usize::from(user == "site"), "{user}");
        assert_eq!(
            ask(&session, "fleet/**", None).await.samples.len(),
            if user == "reader" { 40 } else { 0 }
        );
    }
    let stored = values(&writers[3].1, "fleet/site$*/**").await;
    assert_eq!(Vec::from_iter(stored.into_keys()), ["fleet/site1/site"]);
}
