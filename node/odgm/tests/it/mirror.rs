//! `odgm mirror` between real clusters, with cut links, killed commands and killed nodes.

mod protection;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use bytes::Bytes;
use odgm_harness::{Cluster, Node, Setup, collection, eventually, key, program, stderr, until};
use odgm_shard_client::copy::{CopyOptions, Loader, Write};
use odgm_shard_client::{GridClient, Put};
use odgm_shard_protocol::object;
use odgm_transport::tcp_proxy::TcpProxy;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A source endpoint, and a contexts file in which `cloud` is the target.
struct Site {
    source: String,
    dir: TempDir,
}

/// A running mirror, which is killed when dropped.
struct Running(Child, PathBuf);

impl Site {
    fn new(source: &str, target: &str) -> Self {
        let site = Site { source: source.to_owned(), dir: tempfile::tempdir().unwrap() };
        site.file("contexts.yaml", &format!("contexts: {{cloud: {{connect: ['{target}']}}}}"));
        site
    }

    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.args(["mirror", "--to", "cloud", "-o", "json", "--interval", "200ms"]).args(arguments);
        command.env("ODGM_CONTEXTS", self.dir.path().join("contexts.yaml")).env("ODGM_CONNECT", &self.source);
        command.stdin(Stdio::null());
        command
    }

    /// Runs with `--once`, and returns the summary.
    fn once(&self, arguments: &[&str]) -> Value {
        summary(&self.command(arguments).arg("--once").output().unwrap())
    }

    fn refused(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).arg("--once").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        stderr(&output)
    }

    fn start(&self, log: &str, arguments: &[&str]) -> Running {
        let (log, mut command) = (self.file(log, ""), self.command(arguments));
        command.args(["--timeout", "2s", "--lock-ttl", "2s"]).stdout(File::create(&log).unwrap());
        Running(command.spawn().unwrap(), log)
    }
}

impl Running {
    fn status(&self) -> Value {
        let log = std::fs::read_to_string(&self.1).unwrap();
        log.lines().rev().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default()
    }

    #[track_caller]
    fn await_status(&mut self, what: &str, holds: impl Fn(&Value) -> bool) {
        until(what, || {
            assert!(self.0.try_wait().unwrap().is_none(), "the mirror exited before: {what}");
            holds(&self.status())
        });
    }

    #[track_caller]
    fn await_problem(&mut self, text: &str) {
        self.await_status(text, |status| {
            status["problem"].as_str().is_some_and(|problem| problem.contains(text))
        });
    }

    #[track_caller]
    fn await_refusal(mut self) {
        until("the mirror exits", || self.0.try_wait().unwrap().is_some());
        assert_eq!(self.0.wait().unwrap().code(), Some(1));
    }

    /// Sends SIGTERM, and returns the summary.
    fn stop(mut self) -> Value {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert_eq!(self.0.wait().unwrap().code(), Some(0));
        self.status()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn summary(output: &Output) -> Value {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn create(client: &GridClient, name: &str, description: &str) {
    let (path, body) = (format!("collections/{name}"), Bytes::from(description.to_owned()));
    client.admin(&path, Some("create"), &[], Some(body)).await.unwrap();
}

async fn drop_collection(client: &GridClient, name: &str) {
    client.admin(&format!("collections/{name}"), Some("delete"), &[], None).await.unwrap();
}

/// Sets keys to a value, or deletes them.
async fn write(
    client: &GridClient,
    name: &str,
    keys: impl IntoIterator<Item: AsRef<str>>,
    value: Option<&str>,
) {
    let value = value.map(|text| object::Value { payload: text.to_owned().into(), ..Default::default() });
    let writes =
        keys.into_iter().map(|name| Write { key: key(name.as_ref()), value: value.clone(), expiry_ms: 0 });
    let mut loader = Loader::new(client, &collection(name), CopyOptions::default()).await.unwrap();
    loader.write(writes).await.unwrap();
    loader.flush().await.unwrap();
}

fn numbered(numbers: std::ops::Range<u32>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("robot-{number}"))
}

/// Returns the value, the encoding and the attachment of each key, and whether it expires.
async fn contents(client: &GridClient, name: &str) -> BTreeMap<String, (Bytes, String, Bytes, bool)> {
    let (mut list, mut keys) = (client.collection(name).unwrap().list("**"), BTreeMap::new());
    while let Some(page) = list.next_page().await.unwrap() {
        for listed in page.objects {
            let found = listed.found;
            let content = (found.value, found.encoding, found.attachment, found.expires_unix_ms > 0);
            keys.insert(listed.key.to_string(), content);
        }
    }
    keys
}

async fn await_equal(what: &str, source: &GridClient, target: &GridClient, name: &str) {
    let wanted = contents(source, name).await;
    eventually(what, async || contents(target, name).await == wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_replaces_a_target_of_another_layout_and_continues_from_its_position() {
    let (near, far) = (Node::start(), Node::start());
    let (source, target, site) =
        (near.client().await, far.client().await, Site::new(near.endpoint(), far.endpoint()));
    for (name, from, to) in [
        ("raft", "{partitions: 2}", "{partitions: 3, replication: mst}"),
        ("mst", "{partitions: 1, replication: mst}", "{partitions: 2, replication: none}"),
        ("eventual", "{partitions: 2, replication: eventual}", "{partitions: 1}"),
        ("none", "{partitions: 2, replication: none}", "{partitions: 2, replication: eventual}"),
        ("silent", "{partitions: 1, events: {enabled: false}}", "{partitions: 1}"),
    ] {
        tokio::join!(create(&source, name, from), create(&target, name, to));
        write(&source, name, numbered(0..100), Some("new")).await;
        write(&source, name, ["bare/kept", "full", "full/kept"], Some("same")).await;
        let photo = Put {
            encoding: "image/png".into(),
            attachment: Some("camera".into()),
            ttl: Some("1h".into()),
            ..Put::value(&b"\x00\xff"[..])
        };
        let put = source.put(&collection(name), &key("photo"), photo, None).await.unwrap();
        write(&target, name, numbered(50..150), Some("old")).await;
        write(&target, name, ["bare", "bare/kept", "full", "full/kept", "full/stray", "zz/a"], Some("same"))
            .await;

        assert!(site.refused(&[name]).contains("--overwrite"), "{name}");
        assert_eq!(contents(&target, name).await.len(), 106);
        site.once(&[name, "--overwrite"]);
        assert_eq!(contents(&target, name).await, contents(&source, name).await, "{name}");
        let photo = target.collection(name).unwrap().get("photo").await.unwrap().unwrap();
        assert!(photo.expires_unix_ms.abs_diff(put.expires_unix_ms) < 60_000, "{photo:?}");

        write(&source, name, ["robot-1", "full"], None).await;
        write(&source, name, ["bare/added"], Some("later")).await;
        let resumed = site.once(&[name]);
        assert_eq!(contents(&target, name).await, contents(&source, name).await, "{name}");
        assert_eq!(resumed["compared"] == 0, name != "silent", "{resumed}");
        assert!(resumed["puts"].as_u64() < Some(3), "{resumed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_resumes_after_outages_of_the_link_of_itself_and_of_both_sides() {
    let (mut near, mut far) = (Node::start(), Node::start());
    let (source, target, link) = (near.client().await, far.client().await, TcpProxy::to(far.endpoint()));
    let site = Site::new(near.endpoint(), link.endpoint());
    create(&source, "robots", "{partitions: 2, indexes: [{name: load, path: /load}]}").await;
    write(&source, "robots", numbered(0..600), Some(&"x".repeat(1000))).await;

    link.there().close();
    let mut mirror = site.start("first", &["robots"]);
    mirror.await_problem("target");
    link.there().restore();
    link.there().limit(100_000);
    mirror.await_status("the copy is in progress", |status| {
        status["state"] == "copying" && status["puts"] != 0
    });
    drop(mirror);
    link.there().restore();
    write(&source, "robots", numbered(0..20), None).await;
    let mut mirror = site.start("second", &["robots"]);
    await_equal("the copy is completed", &source, &target, "robots").await;
    assert_eq!(far.json(&["collection", "describe", "robots"])["indexes"][0]["name"], "load");

    mirror.await_status("it follows", |status| status["state"] == "following");
    link.there().close();
    write(&source, "robots", numbered(20..500), None).await;
    mirror.await_status("the lag is reported", |status| {
        status["state"] == "waiting" && status["lag_ms"].as_u64() > Some(2000)
    });
    link.there().restore();
    await_equal("the deletes arrive", &source, &target, "robots").await;

    for (node, value) in [(&mut far, "target killed"), (&mut near, "source killed")] {
        link.there().block();
        write(&source, "robots", numbered(400..700), Some(value)).await;
        node.kill();
        link.there().restore();
        node.restart();
        await_equal(value, &source, &target, "robots").await;
    }
    mirror.await_status("it follows again", |status| status["state"] == "following");
    assert_eq!(mirror.stop()["state"], "stopped");
    let record: Value = serde_json::from_str(&far.done(&["get", "odgm-mirrors/robots"])).unwrap();
    assert!(record["lag_ms"].is_u64() && record["positions"][1]["next"].is_u64(), "{record}");
    assert!(far.refused(&["get", "odgm-mirrors/robots.lock"]).contains("NOT_FOUND"));
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_starts_over_when_the_history_is_gone_and_stops_when_the_source_is_created_again() {
    let (near, far) = (Node::start(), Node::start());
    let (source, target, site) =
        (near.client().await, far.client().await, Site::new(near.endpoint(), far.endpoint()));
    create(&source, "robots", "{partitions: 1, events: {retain: {count: 5}}}").await;
    write(&source, "robots", numbered(0..100), Some("first")).await;
    site.once(&["robots"]);
    write(&source, "robots", numbered(0..40), None).await;
    let again = site.once(&["robots"]);
    assert_eq!([&again["compared"], &again["puts"], &again["deletes"]], [60, 0, 40], "{again}");
    assert_eq!(contents(&target, "robots").await, contents(&source, "robots").await);

    let mut mirror = site.start("log", &["robots"]);
    mirror.await_status("it follows", |status| status["state"] == "following");
    drop_collection(&source, "robots").await;
    mirror.await_problem("source");
    assert_eq!(contents(&target, "robots").await.len(), 60);
    create(&source, "robots", "{partitions: 3}").await;
    write(&source, "robots", numbered(90..120), Some("second")).await;
    mirror.await_refusal();
    assert!(site.refused(&["robots"]).contains("the source was created again"));
    assert_eq!(contents(&target, "robots").await.len(), 60);
    let _mirror = site.start("log", &["robots", "--overwrite"]);
    await_equal("the new source is mirrored", &source, &target, "robots").await;

    drop_collection(&target, "robots").await;
    create(&target, "robots", "{partitions: 2}").await;
    await_equal("the new target is filled", &source, &target, "robots").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_return_if_their_object_expired_in_the_target_before_its_renewal_arrived() {
    let node = Node::start();
    let (client, site) = (node.client().await, Site::new(node.endpoint(), node.endpoint()));
    let (source, target) = (client.collection("default").unwrap(), client.collection("copy").unwrap());
    source.put("robot", "alive").ttl(Duration::from_secs(3600)).await.unwrap();
    write(&client, "default", (0..40).map(|number| format!("robot/part-{number}")), Some("fixed")).await;
    site.once(&["default", "--as", "copy"]);
    source.touch("robot", None).await.unwrap();
    // The deadline passes while the mirror is stopped.
    target.touch("robot", Some(Duration::from_millis(1))).await.unwrap();
    eventually("the object expires", async || contents(&client, "copy").await.is_empty()).await;
    assert_eq!(site.once(&["default", "--as", "copy"])["compared"], 0);
    assert_eq!(contents(&client, "copy").await, contents(&client, "default").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_that_survives_the_delete_of_its_object_in_an_mst_source_stays_in_the_target() {
    let (mut cluster, far) = (Cluster::start(&Setup { partitions: 1, ..Setup::default() }), Node::start());
    let (target, site) = (far.client().await, Site::new(&cluster.endpoints().join(","), far.endpoint()));
    create(&cluster.client(0).await, "robots", "{partitions: 1, replication: mst, replicas: 2}").await;
    let mut holders = Vec::new();
    until("both replicas exist", || {
        holders = (0..3).filter(|node| cluster[*node].shard("robots").is_some()).collect();
        holders.len() == 2 && cluster.iter().map(|node| node.served("robots")).sum::<usize>() == 1
    });
    let source = cluster.client(3 - holders[0] - holders[1]).await;
    write(&source, "robots", ["robot", "robot/old", "other"], Some("first")).await;
    let digest = |node: &Node| node.shard("robots").map(|shard| shard["digest"]["root"].clone());
    until("the replicas agree", || digest(&cluster[holders[0]]) == digest(&cluster[holders[1]]));
    let first = cluster.await_serving("robots");
    let second = holders[0] + holders[1] - first;

    // Each replica writes while the other is down. The mirror follows the one that learns of the delete last.
    cluster[first].kill();
    write(&source, "robots", ["robot"], None).await;
    site.once(&["robots"]);
    cluster[second].kill();
    cluster[first].launch();
    write(&source, "robots", ["robot/new"], Some("second")).await;
    assert_eq!(site.once(&["robots"])["compared"], 4);
    cluster[second].launch();
    eventually("the delete is merged", async || contents(&source, "robots").await.len() == 2).await;
    site.once(&["robots"]);
    assert_eq!(Vec::from_iter(contents(&target, "robots").await.into_keys()), ["other", "robot/new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn target_is_protected_from_itself_from_another_source_and_from_a_second_mirror() {
    let (near, far) = (Node::start(), Node::start());
    let (source, target, site) =
        (near.client().await, far.client().await, Site::new(near.endpoint(), far.endpoint()));
    assert!(Site::new(near.endpoint(), near.endpoint()).refused(&["default"]).contains("source itself"));
    assert!(site.refused(&["absent"]).contains("NO_COLLECTION"));
    write(&source, "default", ["a"], Some("1")).await;
    let mut active = site.start("active", &["default"]);
    active.await_status("it follows", |status| status["state"] == "following");
    let mut standby = site.start("standby", &["default"]);
    standby.await_problem(&format!(":{}) holds the lock", active.0.id()));
    let other = Node::start();
    assert!(Site::new(other.endpoint(), far.endpoint()).refused(&["default"]).contains("another source"));

    active.stop();
    write(&source, "default", ["b"], Some("2")).await;
    await_equal("the standby takes over", &source, &target, "default").await;
    assert_eq!(standby.stop()["compared"], 0);
}

#[test]
fn each_side_uses_its_own_login_and_needs_only_the_documented_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &str, text: &str, settings: &[&str]| {
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        Node::start_with(Some(&file), settings)
    };
    let near = start(
        "near.yaml",
        "access:\n  users:\n    local: {password: local password, roles: [reader]}\n    \
         arm: {password: local password, roles: [writer]}",
        &["cluster.root=robot"],
    );
    let far = start(
        "far.yaml",
        "collections: [{name: robot7}, {name: odgm-mirrors, partitions: 1}]\n\
         access:\n  users:\n    uplink: {password: uplink password, roles: [uplink]}\n  roles:\n    uplink:\n      \
         - {collections: [robot7], allow: [read, write]}\n      \
         - {collections: [odgm-mirrors], objects: [robot7], allow: [read, write]}",
        &[],
    );
    let site = Site::new(near.endpoint(), far.endpoint());
    let (local, uplink) = (site.file("local", "local password"), site.file("uplink", "uplink password"));
    let (local, uplink) = (local.to_str().unwrap(), uplink.to_str().unwrap());
    near.done(&["--root", "robot", "--user", "arm", "--password-file", local, "put", "default/arm", "up"]);
    let run = |name: &str| {
        let mut command = site.command(&["default", "--once", "--root", "robot", "--as", name]);
        command.env("ODGM_USER", "local").env("ODGM_PASSWORD_FILE", local).output().unwrap()
    };
    let anonymous = run("robot7");
    assert!(
        stderr(&anonymous).contains("target: ") && stderr(&anonymous).contains("requires a login"),
        "{anonymous:?}"
    );

    let context = format!("{{connect: ['{}'], user: uplink, password_file: uplink}}", far.endpoint());
    site.file("contexts.yaml", &format!("contexts: {{cloud: {context}}}"));
    assert_eq!(summary(&run("robot7"))["puts"], 1);
    assert_eq!(far.done(&["--user", "uplink", "--password-file", uplink, "get", "robot7/arm"]), "up");
    let forbidden = run("robot8");
    assert!(forbidden.status.code() == Some(1) && stderr(&forbidden).contains("FORBIDDEN"), "{forbidden:?}");
}
