//! Identities without a password: listeners and routers with fixed roles, and certificates alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use odgm_harness::{Authority, Cluster, DEADLINE, Node, Setup, odgm, stderr, stdout};
use odgm_transport::held_port::HeldPort;
use serde_json::{Value, json};
use tokio::task::block_in_place;
use zenoh::Session;
use zenoh_ext::{AdvancedPublisherBuilderExt, CacheConfig};

use super::cluster::secret;
use super::{CONFIGURATION, USERS, check_impersonation, check_table, log_in, tokens};
use crate::zenoh_client::{ask, session, until, until_with};

/// Opens a stock session with these settings.
async fn open(mode: &str, connect: &[&str], mut settings: Value) -> zenoh::Result<Session> {
    settings["mode"] = mode.into();
    settings["connect"] = json!({"endpoints": connect});
    settings["scouting"] = json!({"multicast": {"enabled": false}});
    zenoh::open(zenoh::Config::from_json5(&settings.to_string()).unwrap()).await
}

async fn router(port: &HeldPort, connect: &[&str], mut settings: Value) -> Session {
    settings["listen"] = json!({"endpoints": [port.endpoint()]});
    open("router", connect, settings).await.unwrap()
}

/// How a client gets its role.
#[derive(Clone, Copy, PartialEq)]
enum Identity {
    Listener(&'static str),
    Certificate,
    DialedRouter,
}

#[derive(Clone, Copy, PartialEq)]
enum Path {
    Direct,
    Routed,
}

/// Checks the tables of the parent module with one identity for each role.
async fn check_matrix(mode: &str, identity: Identity, path: Path) {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let authority = Authority::create(dir.path(), "ca");
    USERS.iter().chain(&["node"]).for_each(|name| authority.sign(name));
    let tls = |side: &str, name: &str| {
        json!({"transport": {"link": {"tls": {
            "enable_mtls": true,
            "root_ca_certificate": at("ca.pem"),
            format!("{side}_certificate"): at(&format!("{name}.pem")),
            format!("{side}_private_key"): at(&format!("{name}.key")),
        }}}})
    };
    let [plain, encrypted] = [(); 2].map(|()| HeldPort::any());
    let encrypted_endpoint = format!("tls/{}", encrypted.address());
    let mut config: Value = yaml_serde::from_str(CONFIGURATION).unwrap();
    config["zenoh"] = json!({"mode": mode, "config": tls("listen", "node")});
    let ports = USERS.map(|role| (role, HeldPort::any(), HeldPort::any()));
    let endpoint = |listener: &HeldPort| match identity {
        Identity::Listener(protocol) => format!("{protocol}/{}", listener.address()),
        Identity::Certificate | Identity::DialedRouter => encrypted_endpoint.clone(),
    };
    for (role, listener, of_router) in &ports {
        let (section, name) = match identity {
            Identity::Listener(_) => ("listeners", endpoint(listener)),
            Identity::Certificate => ("certificates", (*role).to_owned()),
            Identity::DialedRouter => ("routers", of_router.endpoint().to_owned()),
        };
        config["access"][section][name] = json!([role]);
    }
    std::fs::write(at("odgm.yaml"), config.to_string()).unwrap();
    let listen = format!("zenoh.listen={}", json!([plain.endpoint(), encrypted_endpoint]));
    let _node = block_in_place(|| Node::start_with(Some(&at("odgm.yaml")), &[&listen]));

    let (mut sessions, mut routers) = (Vec::new(), Vec::new());
    for (role, listener, of_router) in &ports {
        let endpoint = endpoint(listener);
        let connect = Vec::from_iter((identity != Identity::DialedRouter).then_some(endpoint.as_str()));
        let client = if path == Path::Routed {
            routers.push(router(of_router, &connect, tls("connect", role)).await);
            session(of_router.endpoint()).await
        } else {
            open("client", &connect, tls("connect", role)).await.unwrap()
        };
        sessions.push((*role, client));
    }
    for (_, client) in &sessions {
        until(client, "odgm/@meta/robots", |answers| !answers.samples.is_empty()).await;
    }
    check_table(plain.endpoint(), &sessions, path == Path::Routed).await;
    check_impersonation(plain.endpoint(), &sessions).await;
    // The other ports still require a login, also with a certificate that has no roles.
    for endpoint in [plain.endpoint(), &encrypted_endpoint] {
        assert!(open("client", &[endpoint], tls("connect", "node")).await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_gives_exactly_its_role() {
    for (mode, protocol) in [("peer", "tcp"), ("router", "udp"), ("peer", "quic")] {
        check_matrix(mode, Identity::Listener(protocol), Path::Direct).await;
    }
    check_matrix("router", Identity::Listener("tcp"), Path::Routed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_alone_gives_exactly_its_role() {
    check_matrix("peer", Identity::Certificate, Path::Direct).await;
    check_matrix("router", Identity::Certificate, Path::Routed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dialed_router_has_exactly_its_role() {
    for mode in ["peer", "router"] {
        check_matrix(mode, Identity::DialedRouter, Path::Routed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_in_router_mode_execute_each_request_of_a_router_once() {
    let dir = tempfile::tempdir().unwrap();
    let [dialed, dialing, listener] = [(); 3].map(|()| HeldPort::any());
    let routers = format!("access.routers={}", json!({dialed.endpoint(): ["writer"]}));
    let settings = vec![routers, secret(&dir, "a"), "zenoh.mode=router".to_owned()];
    let mut cluster = Cluster::prepare(&Setup { settings, ..Setup::default() });
    cluster[0].set(&format!("access.listeners={}", json!({listener.endpoint(): ["writer"]})));
    let _at_all = router(&dialed, &[], json!({})).await;
    block_in_place(|| cluster.restart());
    let _at_one = router(&dialing, &[listener.endpoint()], json!({})).await;
    for port in [&dialed, &dialing, &listener] {
        let client = session(port.endpoint()).await;
        for object in 0..8 {
            let put = format!("odgm/@cmd/default/*/o{object}?op=put");
            let answers = until_with(&client, &put, Some(b"x"), |answers| !answers.samples.is_empty()).await;
            assert_eq!(answers.samples.len(), 1);
        }
    }
    let whoami = odgm(&["--connect", listener.endpoint(), "access", "whoami"]);
    assert!(stdout(&whoami).contains("writer"), "{whoami:?}");

    // Neither the id of a node nor a login is accepted.
    let id = session(listener.endpoint()).await.info().routers_zid().await.next().unwrap().to_string();
    let login =
        json!({"transport": {"auth": {"usrpwd": {"user": "certificate", "password": "certificate"}}}});
    for (settings, cause) in [(json!({"id": id}), "id of a node"), (login.clone(), "accepts no user")] {
        assert!(open("client", &[listener.endpoint()], settings).await.is_err());
        block_in_place(|| odgm_harness::until(cause, || cluster[0].log().contains(cause)));
    }
    assert!(open("client", &[cluster[0].endpoint()], login).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_writer_of_a_captured_key_acts_as_its_advanced_publisher() {
    let [writers, readers] = [(); 2].map(|()| HeldPort::any());
    let listeners = json!({writers.endpoint(): ["writer"], readers.endpoint(): ["reader"]});
    let access = format!("access.listeners={listeners}");
    let collections = "collections=[{name: robots, capture: [{keys: 'plant/**'}]}]";
    let _node = block_in_place(|| Node::start_with(None, &[&access, collections]));
    let intercepted = Arc::new(AtomicUsize::new(0));
    let mut kept = Vec::new();
    for (port, key) in [(&readers, "plant/forged"), (&writers, "plant/map")] {
        let client = session(port.endpoint()).await;
        let count = intercepted.clone();
        let intercept = move |_| _ = count.fetch_add(1, Ordering::SeqCst);
        client.declare_queryable(key).callback(intercept).background().await.unwrap();
        let publisher = client.declare_publisher(key).cache(CacheConfig::default().max_samples(2));
        let publisher =
            publisher.sample_miss_detection(Default::default()).publisher_detection().await.unwrap();
        for value in ["old", "new"] {
            publisher.put(value).await.unwrap();
        }
        super::barrier(&client).await;
        kept.push((publisher, client));
    }
    let reader = session(readers.endpoint()).await;
    let [token] = &tokens(&reader, "plant/**/@adv/pub/**").await[..] else { panic!("expected one token") };
    let history = reader.get(token.as_str()).accept_replies(zenoh::query::ReplyKeyExpr::Any);
    let history = history.target(zenoh::query::QueryTarget::All).timeout(DEADLINE);
    let history = history.consolidation(zenoh::query::ConsolidationMode::None).await.unwrap();
    // Only the publisher still has this sample.
    while *history.recv_async().await.unwrap().result().unwrap().payload().to_bytes() != *b"old" {}
    ask(&reader, "plant/**", None).await;
    assert!(token.starts_with("plant/map/") && intercepted.load(Ordering::SeqCst) == 0, "{token}");
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_and_their_roles_change_without_a_restart_despite_an_invalid_one() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    let [removed, changed, added, dialed] = [(); 4].map(|()| HeldPort::any());
    let write = |listeners: Value, routers: Value| {
        let mut config: Value = yaml_serde::from_str(CONFIGURATION).unwrap();
        config["access"]["listeners"] = listeners;
        config["access"]["routers"] = routers;
        std::fs::write(&file, config.to_string()).unwrap();
    };
    write(json!({removed.endpoint(): ["admin"], changed.endpoint(): ["admin"]}), json!({}));
    let node = block_in_place(|| Node::start_with(Some(&file), &["zenoh.mode=router"]));
    let id = async || session(changed.endpoint()).await.info().routers_zid().await.next().unwrap();
    let first_id = id().await;
    let router = router(&dialed, &[], json!({})).await;
    write(
        json!({removed.endpoint(): ["raeder"], changed.endpoint(): ["reader"], added.endpoint(): ["reader"]}),
        json!({dialed.endpoint(): ["reader"]}),
    );
    let listens = |port: &HeldPort| std::net::TcpStream::connect(port.address()).is_ok();
    block_in_place(|| {
        odgm_harness::until("the ports have changed", || listens(&added) && !listens(&removed))
    });
    assert_ne!(id().await, first_id, "other routers would ignore the new session");
    let user = log_in(node.endpoint(), "reader").await;
    for client in [session(changed.endpoint()).await, session(added.endpoint()).await, router, user] {
        until(&client, "odgm/@meta/robots", |answers| !answers.samples.is_empty()).await;
        assert!(ask(&client, "odgm/@admin/cluster", None).await.samples.is_empty());
    }
}

#[test]
fn the_configuration_check_describes_each_endpoint_or_its_error() {
    let roles = "access.roles.arms=[{collections: [robots], objects: [arm-], allow: [read, write]}]";
    for (section, endpoint, is_valid, expected) in [
        ("listeners", "udp/0.0.0.0:7447", true, "network; no login: any client has the role arms"),
        ("routers", "tcp/127.0.0.1:1", true, "arms (read, write on objects arm-* of robots)"),
        ("listeners", "tcp/0.0.0.0:7447", false, "zenoh.listen also uses"),
        ("listeners", "udp/224.0.0.224:1", false, "multicast"),
        ("listeners", "tcp/127.0.0.1:1#iface=lo", false, "without options"),
        ("listeners", "tls/127.0.0.1:1", false, "listen_certificate"),
        ("routers", "udp/127.0.0.1:1", false, "tcp|tls|quic"),
    ] {
        let setting = format!("access.{section}={}", json!({endpoint: ["arms"]}));
        let output = odgm(&["config", "check", "--set", roles, "--set", &setting]);
        let text = stdout(&output) + &stderr(&output);
        assert!(output.status.success() == is_valid && text.contains(expected), "{endpoint}: {text}");
    }
}
