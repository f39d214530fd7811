//! Access to the data over HTTP, with curl as the client.

mod connection;
pub(crate) mod curl;
mod limits;
mod protection;
mod standards;

use std::collections::BTreeSet;

use odgm_harness::{Authority, Cluster, Node, Setup, until};
use serde_json::{Value, json};

use self::curl::{Reply, Stream, curl, curl_url};

const WRITABLE: &str = "http.data=true";

fn put(node: &Node, key: &str, value: &str, options: &[&str]) -> Reply {
    curl(node, &format!("odgm/default/*/{key}"), &[&["-X", "PUT", "--data-binary", value], options].concat())
}

#[test]
fn methods_and_headers_mean_commands_and_conditions() {
    let node = Node::start_with(None, &[WRITABLE]);
    let alice = "odgm/default/*/alice";
    let first =
        ["-H", "Content-Type: application/json", "-H", "If-None-Match: *", "-H", "Odgm-Attachment: AAE="];
    let created = put(&node, "alice", r#"{"age":30}"#, &first);
    assert_eq!((created.status, &created.json()["version"]), (200, &json!(1)), "{created:?}");
    assert_eq!(put(&node, "alice", "again", &first).refusal(), "412 EXISTS");
    assert_eq!(put(&node, "alice?if_absent=1", "again", &[]).refusal(), "409 EXISTS");

    let (read, tag) = (curl(&node, alice, &[]), created.header("etag"));
    let headers = ["content-type", "etag", "odgm-attachment"].map(|name| read.header(name));
    assert_eq!((read.body.as_str(), headers), (r#"{"age":30}"#, ["application/json", tag, "AAE="]));
    assert_eq!(curl(&node, "odgm/@near/default/*/alice", &[]).body, read.body);
    assert_eq!(curl(&node, alice, &["-H", &format!("If-None-Match: {tag}")]).status, 304);

    let matching = format!("If-Match: {tag}");
    let merge = || curl(&node, &format!("{alice}?op=merge"), &["-d", r#"{"a":1}"#, "-H", &matching]);
    assert_eq!((merge().status, merge().refusal()), (200, "412 CONFLICT".into()));
    assert_eq!(node.done(&["get", "default/alice"]).trim(), r#"{"age":30,"a":1}"#);
    let other_incarnation = format!("If-Match: \"{}-2\"", "1".repeat(32));
    assert_eq!(put(&node, "alice", "x", &["-H", &other_incarnation]).status, 412);

    let increment = |key| curl(&node, "odgm/@cmd/default/*/n?op=increment&by=2", &["-X", "POST", "-H", key]);
    let sums = ["Idempotency-Key: a", "Idempotency-Key: a", "Idempotency-Key: b"].map(increment);
    assert_eq!(sums.map(|reply| reply.json()["value"].clone()), ["2", "2", "4"]);

    assert_eq!(put(&node, "%C3%BC%20b?ttl=1h", "", &[]).status, 200);
    assert_eq!(node.json(&["get", "default/ü b"])["value"], "");
    assert_eq!(curl(&node, alice, &["-X", "DELETE"]).status, 200);
    assert_eq!(curl(&node, alice, &[]).refusal(), "404 NOT_FOUND");
    let history = curl(&node, "odgm/@ev/default/*/alice", &[]).lines();
    assert_eq!(Vec::from_iter(history.iter().map(|change| &change["kind"])), ["put", "put", "delete"]);

    assert_eq!(
        curl(&node, "odgm/@admin/collections/jobs?op=create", &["-d", r#"{"partitions":1}"#]).status,
        200
    );
    let transaction = r#"{"then":[{"put":{"object":"job","value":"x"}}]}"#;
    assert_eq!(curl(&node, "odgm/@cmd/jobs/0?op=txn", &["-d", transaction]).status, 200);
    assert_eq!(curl(&node, "odgm/@cmd/jobs/0?op=claim&ttl=1m", &["-d", "me"]).json()["object"], "job");
    let lock = || curl(&node, "odgm/default/*/dock?op=lock&ttl=1m&wait=0", &["-d", "me"]);
    assert_eq!((lock().status, lock().refusal()), (200, "423 LOCKED".into()));
}

#[test]
fn bad_requests_are_refused_and_change_nothing() {
    let node = Node::start_with(None, &[WRITABLE, "http.limits.event_streams=64"]);
    let file = |mib: usize| {
        let path = node.dir().join(mib.to_string());
        std::fs::write(&path, vec![b'x'; (mib << 20) + 1]).unwrap();
        format!("@{}", path.display())
    };
    let (value, body) = (file(8), file(32));
    let cases: &[(&str, &[&str], &str)] = &[
        ("else", &[], "404 NOT_FOUND"),
        ("odgm/none/*/a", &[], "404 NO_COLLECTION"),
        ("odgm/none/**", &[], "404 NO_COLLECTION"),
        ("odgm/default", &[], "400 INVALID_KEY"),
        ("odgm/default/alice", &[], "400 INVALID_KEY"),
        ("odgm/default/*/a/b/c", &[], "400 INVALID_KEY"),
        ("odgm/default/*/%ff", &[], "400 INVALID_KEY"),
        ("odgm/default/*/a%3Fop=delete", &["-X", "PUT"], "400 INVALID_KEY"),
        ("odgm/*/*/a", &[], "400 INVALID_KEY"),
        ("odgm/default/*/*", &["-X", "DELETE"], "400 INVALID_KEY"),
        ("odgm/default/4294967295/*", &[], "409 WRONG_PARTITION"),
        ("odgm/@cmd/default/9?op=claim&ttl=1s", &["-X", "POST"], "409 WRONG_PARTITION"),
        (
            "odgm/@admin/collections/default?op=delete",
            &["-X", "POST", "-H", "If-None-Match: *"],
            "412 CONFLICT",
        ),
        ("odgm/default/*/a?nope=1", &[], "400 INVALID_PARAMETER"),
        ("odgm/default/*/a?op=delete", &[], "400 INVALID_PARAMETER"),
        ("odgm/default/*/*?limit=0", &[], "400 INVALID_PARAMETER"),
        ("odgm/default/*/*?where=[", &[], "400 INVALID_PARAMETER"),
        ("odgm/default/*/a?op=delete", &["-X", "PUT"], "400 INVALID_PARAMETER"),
        ("odgm/default/*/a", &["-X", "PUT", "-H", "If-Match: new"], "400 INVALID_PARAMETER"),
        ("odgm/default/*/a?rid=a", &["-X", "PUT", "-H", "Idempotency-Key: b"], "400 INVALID_PARAMETER"),
        ("odgm/default/*/a", &["-X", "PATCH"], "405 UNSUPPORTED"),
        ("odgm/@cmd/default/*/a?op=increment", &[], "405 UNSUPPORTED"),
        ("odgm/@admin/collections/default?op=delete", &[], "405 UNSUPPORTED"),
        ("odgm/default/*/a", &["-X", "PUT", "--data-binary", &value], "413 TOO_LARGE"),
        ("odgm/default/*/a", &["-X", "PUT", "--data-binary", &body], "413 TOO_LARGE"),
        (
            "odgm/@ev/default/**",
            &["-H", "Accept: text/event-stream", "-H", "Last-Event-ID: x"],
            "400 INVALID_PARAMETER",
        ),
    ];
    for (path, options, expected) in cases {
        assert_eq!(curl(&node, path, options).refusal(), *expected, "{path} {options:?}");
    }
    let long = format!("X-Long: {}", "x".repeat(100_000));
    assert!(matches!(put(&node, "a", "1", &["-H", &long]).status, 0 | 431));
    assert_eq!(curl(&node, "odgm/default/**", &[]).lines(), [Value::Null; 0]);

    let open = || Stream::open(&node, "odgm/@ev/default/**", &[]);
    let mut streams: Vec<_> = (0..64).map(|_| open().unwrap()).collect();
    assert!(open().is_none());
    assert_eq!(curl(&node, "odgm/default/**", &[]).status, 200);
    assert!(node.is_ready() && put(&node, "a", "1", &[]).status == 200);
    assert!(streams.iter_mut().all(|stream| stream.event().is_some()));
    streams.clear();
    until("closed streams are released", || open().is_some());
}

#[test]
fn lists_span_pages_and_partitions() {
    let node = Node::start();
    // The large values exceed a page, and start in the middle of one.
    let padding = |number| "x".repeat(if (2000..2024).contains(&number) { 1 << 20 } else { 0 });
    let row =
        |number| format!("{}\n", json!({"id": format!("o{number:04}"), "n": number, "pad": padding(number)}));
    let rows: String = (0..5000).map(row).collect();
    assert!(
        node.run_with(&["import", "default", "-", "--id", "id", "--history", "always"], &rows)
            .status
            .success()
    );
    let objects = |path: &str| -> Vec<String> {
        let lines = curl(&node, path, &[]).lines();
        lines
            .iter()
            .map(|line| line["object"].as_str().or_else(|| line["code"].as_str()).unwrap().to_owned())
            .collect()
    };
    for path in ["odgm/default/**", "odgm/@ev/default/**"] {
        let all = objects(path);
        assert_eq!((all.len(), BTreeSet::from_iter(all).len()), (5000, 5000), "{path}");
    }
    assert_eq!(objects("odgm/default/*/*?where=[[%22/n%22,%22eq%22,7]]"), ["o0007"]);
    assert_eq!(objects("odgm/default/*/o0007?end=1"), ["o0007", "END"]);
    assert_eq!(objects("odgm/default/*/*?limit=2&keys=1").len(), 8);

    let page = curl(&node, "odgm/default/0/*?limit=1100;end=1;keys=1", &[]).lines();
    let rest = objects(&format!("odgm/default/0/*?keys=1&cursor={}", page[1100]["next"].as_str().unwrap()));
    let ends = curl(&node, "odgm/default/*/*?count=1&sum=/n", &[]).lines();
    assert_eq!((&page[1100]["count"], &ends[0]["count"]), (&json!(1100), &json!(1100 + rest.len())));
    assert_eq!(ends.iter().map(|end| end["sum"].as_u64().unwrap()).sum::<u64>(), (0..5000).sum::<u64>());
}

#[test]
fn event_stream_resumes_at_another_node_without_a_gap() {
    let mut cluster = Cluster::start(&Setup { settings: vec![WRITABLE.into()], ..Setup::default() });
    let write = |node: &Node, numbers: std::ops::Range<u32>| {
        for number in numbers {
            let rid = format!("Idempotency-Key: {number}");
            until("a put succeeds", || put(node, &format!("o{number}"), "x", &["-H", &rid]).status == 200);
        }
    };
    write(&cluster[0], 100..104);
    let mut stream = Stream::open(&cluster[0], "odgm/@ev/default/**", &[]).unwrap();
    write(&cluster[1], 0..16);
    let object = |stream: &mut Stream| stream.event().unwrap().1["object"].as_str().unwrap().to_owned();
    let mut seen: Vec<_> = (0..10).map(|_| object(&mut stream)).collect();
    cluster[0].kill();
    write(&cluster[1], 16..24);
    let resume = format!("Last-Event-ID: {}", stream.last_id);
    let mut stream = Stream::open(&cluster[2], "odgm/@ev/default/**", &["-H", &resume]).unwrap();
    write(&cluster[2], 24..32);
    seen.extend((10..32).map(|_| object(&mut stream)));
    assert_eq!(BTreeSet::from_iter(seen), (0..32).map(|number| format!("o{number}")).collect());

    let stale = format!("Last-Event-ID: {}-1.1.1.1", "1".repeat(32));
    let mut stream = Stream::open(&cluster[2], "odgm/@ev/default/**", &["-H", &stale]).unwrap();
    assert_eq!(stream.event().unwrap().0, "compacted");
}

#[test]
fn data_is_served_only_as_configured() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    std::fs::write(&file, "node: {zone: a}").unwrap();
    let mut public = Node::start();
    public.kill();
    public.set(&format!("http.listen={}", public.http.address().to_string().replace("127.0.0.1", "0.0.0.0")));
    public.restart();
    for (node, read) in [
        (Node::start(), 404),
        (Node::start_with(Some(&file), &[]), 403),
        (Node::start_with(None, &["http.data=false"]), 403),
        (public, 403),
    ] {
        assert_eq!(put(&node, "a", "1", &[]).refusal(), "403 FORBIDDEN");
        assert_eq!(curl(&node, "odgm/@admin/collections/a?op=create", &["-d", "{}"]).status, 403);
        assert_eq!(curl(&node, "odgm/default/*/a", &[]).status, read);
        assert_eq!(curl(&node, "console/overview", &[]).status, 200);
        assert!(node.log().contains(&format!("the console is at http://{}/", node.http.address())));
    }
}

#[test]
fn other_websites_are_refused() {
    let node = Node::start_with(None, &[WRITABLE, "http.hosts=[grid.example]"]);
    let own = format!("Origin: http://{}", node.http.address());
    for (header, status) in [
        ("Origin: http://other.example", 403),
        ("Origin: http://127.0.0.1:1", 403),
        ("Origin: null", 403),
        ("Sec-Fetch-Site: cross-site", 403),
        ("Sec-Fetch-Site: same-site", 403),
        ("Host: other.example", 403),
        ("Host: 127.0.0.1.other.example", 403),
        (&own, 200),
        ("Host: Grid.Example:8090", 200),
        ("Host: [::1]:8090", 200),
    ] {
        assert_eq!(put(&node, "a", "1", &["-H", header]).status, status, "{header}");
        for path in ["odgm/default/**", "console/overview"] {
            assert_eq!(curl(&node, path, &["-H", header]).status, status, "{header}");
        }
    }
    let proxied = ["-H", "Origin: https://proxy.example", "-H", "Sec-Fetch-Site: same-origin"];
    assert_eq!(put(&node, "a", "1", &proxied).status, 200);
    assert_eq!(curl(&node, "metrics", &["-H", "Host: other.example"]).status, 200);
    assert_eq!(curl(&node, "status", &["-H", "Host: other.example", "-A", "Mozilla/5.0"]).status, 403);
    let link = ["-H", "Sec-Fetch-Site: cross-site", "-H", "Sec-Fetch-Mode: navigate"];
    assert_eq!(["", "odgm/default/*/a"].map(|path| curl(&node, path, &link).status), [200, 403]);
}

#[test]
fn port_uses_tls_and_takes_a_renewed_certificate() {
    let mut node = Node::start();
    let dir = node.dir().to_owned();
    let file = |name: &str| dir.join(name).display().to_string();
    Authority::create(&dir, "first").sign("http");
    node.kill();
    node.set(&format!("http.certificate_file={}", file("http.pem")));
    node.set(&format!("http.key_file={}", file("http.key")));
    node.launch();
    let url = format!("https://{}/readyz", node.http.address());
    let status = |authority| curl_url(&url, &["--cacert", &file(authority)]).status;
    until("the node is ready", || status("first.pem") == 200);
    assert_eq!(curl(&node, "livez", &[]).status, 0);
    Authority::create(&dir, "second").sign("http");
    until("the certificate is renewed", || status("second.pem") == 200);

    node.kill();
    std::fs::write(file("http.pem"), "damaged").unwrap();
    node.launch();
    assert_eq!(node.await_end(), Some(1));
    assert!(node.log().contains("no certificate in PEM format"), "{}", node.last_log());
}
