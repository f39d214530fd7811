//! Access control as seen by stock zenoh sessions: every verb on every plane, for every role.

mod change;
pub(crate) mod cluster;
mod http;
mod passwordless;
mod refusals;
mod secrets;
mod tls;

use std::time::Duration;

use odgm_harness::{Node, odgm, stderr, stdout};
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use zenoh::Session;

use crate::zenoh_client::{ask, until};

const CONFIGURATION: &str = "
access:
  users:
    reader: {password: password of reader, roles: [reader]}
    writer: {password: password of writer, roles: [writer]}
    admin: {password: password of admin, roles: [admin]}
    robots: {password: password of robots, roles: [robots]}
    arms: {password: password of arms, roles: [arms]}
    keeper: {password: password of keeper, roles: [keeper]}
  roles:
    robots: [{collections: [robots], allow: [read, write, events]}]
    arms: [{collections: [robots], objects: [arm-], allow: [read, write, events]}]
    keeper: [{collections: [robots], allow: [admin]}]
collections: [{name: default, partitions: 2}, {name: robots, partitions: 2}]
";
const USERS: [&str; 6] = ["reader", "writer", "admin", "robots", "arms", "keeper"];
/// Users who are allowed an operation on all collections.
const READ: &str = "reader writer admin";
const WRITE: &str = "writer admin";
const ALL: &str = "reader writer admin robots arms keeper";

/// Query selectors, and the users who get a reply.
const ASKED: &[(&str, &str)] = &[
    ("odgm/default/*/a", READ),
    ("odgm/default/0/**?end=1", READ),
    ("odgm/**?count=1", READ),
    ("odgm/*/*/a$*?count=1", READ),
    ("odgm/robot$*/**?count=1", READ),
    ("odgm/robots/**?count=1", "reader writer admin robots"),
    ("odgm/robots/*/leg-1", "reader writer admin robots"),
    ("odgm/robots/*/arm-1", "reader writer admin robots arms"),
    ("odgm/robots/*/arm-1/speed", "reader writer admin robots arms"),
    ("odgm/robots/*/arm-$*/**?count=1", "reader writer admin robots arms"),
    ("odgm/robots/*/ar$*?count=1", "reader writer admin robots"),
    ("odgm/@near/default/0/**?count=1", READ),
    ("odgm/@near/robots/0/arm-$*?count=1", "reader writer admin robots arms"),
    ("odgm/@cmd/default/*/a?op=touch;ttl=none", WRITE),
    ("odgm/@cmd/default/0?op=txn", WRITE),
    ("odgm/@cmd/**?op=delete", WRITE),
    ("odgm/@cmd/robots/*/leg-1?op=touch;ttl=none", "writer admin robots"),
    ("odgm/@cmd/robots/*/arm-1?op=touch;ttl=none", "writer admin robots arms"),
    ("odgm/@cmd/robots/0?op=txn", "writer admin robots"),
    ("odgm/@ev/**?from=1;end=1", READ),
    ("odgm/@ev/default/0/**?from=1;end=1", READ),
    ("odgm/@ev/robots/0/**?from=1;end=1", "reader writer admin robots"),
    ("odgm/@ev/robots/0/arm-$*/**?from=1;end=1", "reader writer admin robots arms"),
    ("odgm/@meta/*", READ),
    ("odgm/@meta/default", READ),
    ("odgm/@meta/robots", ALL),
    ("odgm/@admin/cluster", "admin"),
    ("odgm/@admin/nodes/odgm-0", "admin"),
    ("odgm/@admin/collections/default", "admin"),
    ("odgm/@admin/collections/robots", "admin keeper"),
    ("odgm/@admin/shards/robots/0", "admin keeper"),
];
/// Keys of plain puts, and the users whose puts are applied. `USER` is replaced by the user name.
const PUT: &[(&str, &str)] = &[
    ("odgm/default/*/USER", WRITE),
    ("odgm/robots/*/leg-USER", "writer admin robots"),
    ("odgm/robots/*/arm-USER", "writer admin robots arms"),
];
/// Subscriptions, and the users who receive the events of `robots/arm-1`. No user sees other clients' plain
/// puts.
const WATCHED: &[(&str, &str)] = &[
    ("odgm/@ev/**", READ),
    ("odgm/@ev/robots/**", "reader writer admin robots"),
    ("odgm/@ev/robots/*/arm-$*/**", "reader writer admin robots arms"),
    ("odgm/**", ""),
    ("odgm/robots/**", ""),
];
/// Liveliness token keys, and the users who can see them.
const SEEN: &[(&str, &str)] = &[
    ("odgm/@live/**", READ),
    ("odgm/@live/node/*", ALL),
    ("odgm/@live/shard/default/*", READ),
    ("odgm/@live/shard/robots/*", ALL),
];

fn may(who: &str, user: &str) -> bool {
    who.split(' ').any(|one| one == user)
}

/// Starts a node with these users.
pub(crate) fn start() -> Node {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    std::fs::write(&file, CONFIGURATION).unwrap();
    Node::start_with(Some(&file), &[])
}

async fn open(endpoint: &str, user: &str, more: &[(&str, &str)]) -> Session {
    let mut config = zenoh::Config::default();
    let connect = format!("[{endpoint:?}]");
    let (user, password) = (format!("{user:?}"), format!("\"password of {user}\""));
    let settings = [
        ("connect/endpoints", connect.as_str()),
        ("scouting/multicast/enabled", "false"),
        ("transport/auth/usrpwd/user", &user),
        ("transport/auth/usrpwd/password", &password),
    ];
    for (key, value) in settings.iter().chain(more) {
        config.insert_json5(key, value).unwrap();
    }
    zenoh::open(config).await.unwrap()
}

async fn log_in(endpoint: &str, user: &str) -> Session {
    open(endpoint, user, &[("mode", "\"client\"")]).await
}

/// Writes the user dictionary of a zenoh router and returns its path.
fn guests(node: &Node) -> String {
    let file = node.dir().join("guests");
    std::fs::write(&file, "guest:password of guest\n").unwrap();
    file.display().to_string()
}

/// Returns a client logged in to a zenoh router as a guest, and the router, which is logged in to the node.
async fn log_in_by_router(endpoint: &str, user: &str, guests: &str) -> (Session, Session) {
    let guests = format!("{guests:?}");
    let more = [
        ("mode", "\"router\""),
        ("listen/endpoints", "[\"tcp/127.0.0.1:0\"]"),
        ("transport/auth/usrpwd/dictionary_file", &guests),
    ];
    let router = open(endpoint, user, &more).await;
    let locator = router.info().locators().await.remove(0).to_string();
    (log_in(&locator, "guest").await, router)
}

/// Waits until all earlier messages have arrived, using a query that every user may send.
async fn barrier(session: &Session) {
    assert!(!ask(session, "odgm/@meta/robots", None).await.samples.is_empty());
}

async fn tokens(session: &Session, key: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let replies = session.liveliness().get(key).await.unwrap();
    while let Ok(reply) = replies.recv_async().await {
        tokens.push(reply.result().unwrap().key_expr().as_str().to_owned());
    }
    tokens
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_is_allowed_exactly_its_granted_operations() {
    let node = tokio::task::block_in_place(start);
    let mut sessions = Vec::new();
    for user in USERS {
        sessions.push((user, log_in(node.endpoint(), user).await));
    }
    check_table(node.endpoint(), &sessions, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_behind_a_zenoh_router_have_the_permissions_of_its_user() {
    let node = tokio::task::block_in_place(start);
    let guests = guests(&node);
    let (mut sessions, mut routers) = (Vec::new(), Vec::new());
    for user in USERS {
        let (session, router) = log_in_by_router(node.endpoint(), user, &guests).await;
        sessions.push((user, session));
        routers.push(router);
    }
    check_table(node.endpoint(), &sessions, true).await;
}

/// A router replies with the tokens it knows, so a query that is too broad returns those its user may see.
async fn check_table(endpoint: &str, sessions: &[(&str, Session)], is_routed: bool) {
    let admin = log_in(endpoint, "admin").await;
    until(&admin, "odgm/**?count=1", |answers| answers.errors.len() == 4).await;
    let mut wrong = Vec::new();
    for (user, session) in sessions {
        for (selector, who) in ASKED {
            let answers = ask(session, selector, None).await;
            let is_answered = !answers.samples.is_empty() || !answers.errors.is_empty();
            if is_answered != may(who, user) {
                wrong.push(format!("{user} asks {selector}: {answers:?}"));
            }
        }
        for (key, who) in SEEN {
            let seen = tokens(session, key).await;
            let is_hidden = |token: &String| token.contains("/default/") && !may(READ, user);
            let is_wrong = if may(who, user) { seen.is_empty() } else { !seen.is_empty() && !is_routed };
            if is_wrong || seen.iter().any(is_hidden) {
                wrong.push(format!("{user} looks for {key}: {seen:?}"));
            }
        }
        for (key, _) in PUT {
            session.put(key.replace("USER", user), "x").await.unwrap();
        }
        barrier(session).await;
    }
    for (key, who) in PUT {
        for user in USERS.iter().filter(|user| may(who, user)) {
            until(&admin, &key.replace("USER", user), |answers| !answers.samples.is_empty()).await;
        }
        for user in USERS.iter().filter(|user| !may(who, user)) {
            let key = key.replace("USER", user);
            if !ask(&admin, &key, None).await.samples.is_empty() {
                wrong.push(format!("{user} puts {key}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_receives_only_permitted_events() {
    let node = tokio::task::block_in_place(start);
    let admin = log_in(node.endpoint(), "admin").await;
    until(&admin, "odgm/**?count=1", |answers| answers.errors.len() == 4).await;
    let (mut watching, mut sessions, guests) = (Vec::new(), Vec::new(), guests(&node));
    for user in USERS {
        // Subscribers of one session receive what arrives for any of them, as do the sessions of one router.
        for (key, who) in WATCHED {
            let direct = log_in(node.endpoint(), user).await;
            let (routed, router) = log_in_by_router(node.endpoint(), user, &guests).await;
            for (session, is_routed) in [(&direct, false), (&routed, true)] {
                let events = session.declare_subscriber(*key).await.unwrap();
                watching.push(((user, *key, is_routed), may(who, user), events));
                barrier(session).await;
            }
            sessions.extend([direct, routed, router]);
        }
    }
    admin.put("odgm/robots/*/plain", "x").await.unwrap();
    until(&admin, "odgm/robots/*/plain", |answers| !answers.samples.is_empty()).await;
    ask(&admin, "odgm/@cmd/robots/*/arm-1?op=put", Some(b"x")).await.one();
    for (watcher, _, events) in watching.iter().filter(|(_, gets, _)| *gets) {
        // The plain put is also a change.
        loop {
            let event = tokio::time::timeout(Duration::from_secs(30), events.recv_async()).await;
            let event = event.unwrap_or_else(|_| panic!("{watcher:?} gets nothing")).unwrap();
            assert!(event.key_expr().as_str().starts_with("odgm/@ev/"), "{event:?}");
            if event.key_expr().as_str().ends_with("/arm-1") {
                break;
            }
        }
    }
    // A node sends a router all events that the router's user may see, and the router forwards the matching
    // ones.
    for ((user, key, is_routed), gets, events) in &watching {
        while let Some(event) = events.try_recv().unwrap() {
            let name = event.key_expr().as_str();
            let who = if name.ends_with("/arm-1") { "robots arms" } else { "robots" };
            let is_right = may(READ, user) || may(who, user);
            assert!(is_right && (*gets || *is_routed), "{user} gets {name} on {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_can_impersonate_a_node() {
    let node = tokio::task::block_in_place(start);
    let mut sessions = Vec::new();
    for user in USERS {
        sessions.push((user, log_in(node.endpoint(), user).await));
    }
    check_impersonation(node.endpoint(), &sessions).await;
}

async fn check_impersonation(endpoint: &str, sessions: &[(&str, Session)]) {
    let admin = log_in(endpoint, "admin").await;
    until(&admin, "odgm/**?count=1", |answers| answers.errors.len() == 4).await;
    let events = admin.declare_subscriber("odgm/@ev/**").await.unwrap();
    barrier(&admin).await;
    let mut forged = Vec::new();
    for (user, session) in sessions {
        let token = session.liveliness().declare_token(format!("odgm/@live/node/{user}")).await.unwrap();
        let server = session
            .declare_queryable("odgm/@meta/robots")
            .complete(true)
            .callback(|query| {
                let _ = zenoh::Wait::wait(query.reply("odgm/@meta/robots", "forged"));
            })
            .await
            .unwrap();
        session.put("odgm/@ev/robots/0/arm-1", "forged").await.unwrap();
        session.put("odgm/@cmd/robots/0/arm-1", "forged").await.unwrap();
        session.put("odgm/@live/node/forged", "forged").await.unwrap();
        // Unlike the key of `barrier`, this one is served only by the node.
        assert!(!ask(session, "odgm/@access/*", None).await.samples.is_empty());
        forged.push((token, server));
    }
    assert_eq!(tokens(&admin, "odgm/@live/node/*").await, ["odgm/@live/node/odgm-0"]);
    let answers = ask(&admin, "odgm/@meta/robots", None).await;
    assert!(answers.samples.len() == 1 && answers.samples[0].payload().len() > 10, "{answers:?}");
    ask(&admin, "odgm/@cmd/robots/*/arm-1?op=put", Some(b"true")).await.one();
    assert_eq!(events.recv_async().await.unwrap().payload().to_bytes().as_ref(), b"true");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unauthenticated_client_gets_no_session_on_any_port() {
    let node = tokio::task::block_in_place(start);
    let cluster = node.cluster.endpoint().to_owned();
    let opens = async |endpoint: String, user: Option<(&str, &str)>| {
        let user = user.map(|(name, password)| (name.to_owned(), password.to_owned()));
        let login = odgm_transport::login::Login { user, ..Default::default() };
        let options = SessionOptions {
            connect_timeout: Some(Duration::from_secs(2)),
            ..SessionOptions::client(vec![endpoint]).login(&login)
        };
        ZenohSession::open(&options, "stranger").await.is_ok()
    };
    assert!(opens(node.endpoint().to_owned(), Some(("reader", "password of reader"))).await);
    assert!(!opens(node.endpoint().to_owned(), None).await);
    assert!(!opens(node.endpoint().to_owned(), Some(("reader", "password of writer"))).await);
    assert!(!opens(node.endpoint().to_owned(), Some(("nobody", "password of nobody"))).await);
    assert!(!opens(format!("tcp/{cluster}"), Some(("admin", "password of admin"))).await);
    assert!(!opens(format!("tls/{cluster}"), Some(("admin", "password of admin"))).await);
    assert!(!node.log().contains("password of"), "{}", node.log());
}

#[test]
fn the_command_line_logs_in_and_explains_access_failures() {
    let node = start();
    let password = node.dir().join("password");
    let run = |user: &str, arguments: &[&str]| {
        std::fs::write(&password, format!("password of {user}\n")).unwrap();
        let login = ["--user", user, "--password-file", password.to_str().unwrap()];
        odgm(&[&["--connect", node.endpoint()], &login[..], arguments].concat())
    };
    let said = |output: std::process::Output| {
        (output.status.code(), format!("{}{}", stdout(&output), stderr(&output)))
    };
    assert_eq!(run("writer", &["put", "default/a", "hello"]).status.code(), Some(0));
    assert_eq!(said(run("reader", &["get", "default/a", "--raw"])), (Some(0), "hello".to_owned()));
    let (code, text) = said(run("reader", &["--timeout", "2s", "put", "default/a", "bye"]));
    assert!(code == Some(1) && text.contains("FORBIDDEN"), "{text}");
    let (code, text) = said(run("stranger", &["--timeout", "2s", "get", "default/a"]));
    assert!(code == Some(1) && text.contains("unknown user \"stranger\""), "{text}");
    let (code, text) = said(odgm(&["--connect", node.endpoint(), "--timeout", "2s", "get", "default/a"]));
    assert!(code == Some(1) && text.contains("--user"), "{text}");

    let file = node.dir().join("rules.yaml");
    std::fs::write(&file, CONFIGURATION).unwrap();
    let test = |question: &str| {
        let arguments = ["access", "test", "--config", file.to_str().unwrap()];
        said(odgm(&arguments.into_iter().chain(question.split(' ')).collect::<Vec<_>>()))
    };
    for (question, code, expected) in [
        ("arms robots/arm-1 write", 0, "grant 0 of role arms"),
        ("arms robots/leg-1 read", 1, "denied: odgm/robots/*/leg-1"),
        ("arms robots write", 1, "denied: odgm/@cmd/robots/*"),
        ("robots robots write", 0, "odgm/@cmd/robots/**"),
        ("reader default events", 0, "role reader"),
        ("keeper robots admin", 0, "role keeper"),
        ("nobody robots read", 1, "no user"),
    ] {
        let (found, text) = test(question);
        assert!(found == Some(code) && text.contains(expected), "{question}: {found:?} {text}");
    }
    let (_, shown) = said(odgm(&["config", "show", "--config", file.to_str().unwrap()]));
    assert!(shown.contains("password: '***'") && !shown.contains("password of"), "{shown}");
}
