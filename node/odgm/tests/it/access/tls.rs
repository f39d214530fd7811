//! TLS and QUIC on the client port, with certificates that identify users.

use odgm_harness::{Authority, Cluster, Node, Setup, odgm, stderr, stdout, vanishing_clients};
use odgm_transport::held_port::HeldPort;
use zenoh::qos::CongestionControl;

use crate::zenoh_client::until;

const ACCESS: &str = "
access:
  users:
    alice: {password: password of alice, roles: [writer]}
  certificates:
    gate.example: [reader]
zenoh:
  config:
    transport:
      link:
        tls:
          enable_mtls: true
          root_ca_certificate: DIR/ca.pem
          listen_certificate: DIR/node.pem
          listen_private_key: DIR/node.key
";

#[test]
fn a_certificate_grants_its_roles_and_a_login_adds_those_of_the_user() {
    for protocol in ["tls", "quic"] {
        certificates_have_roles(protocol);
    }
}

fn certificates_have_roles(protocol: &str) {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    let authority = Authority::create(dir.path(), "ca");
    ["node", "gate.example", "other.example"].iter().for_each(|name| authority.sign(name));
    Authority::create(dir.path(), "foreign-ca").sign("foreign.example");
    std::fs::write(at("password"), "password of alice").unwrap();
    std::fs::write(at("odgm.yaml"), ACCESS.replace("DIR", &dir.path().display().to_string())).unwrap();
    let held = HeldPort::any();
    let port = held.number();
    let listen = format!("zenoh.listen={protocol}/127.0.0.1:{port}");
    let _node = Node::start_with(Some(at("odgm.yaml").as_ref()), &[&listen]);

    let run = |certificate: &str, user: &[&str], command: &[&str]| {
        let (connect, authorities) = (format!("{protocol}/127.0.0.1:{port}"), at("ca.pem"));
        let (own, key) = (at(&format!("{certificate}.pem")), at(&format!("{certificate}.key")));
        let mut all = vec!["--connect", &connect, "--cacert", &authorities, "--timeout", "5s"];
        if !certificate.is_empty() {
            all.extend(["--cert", &own, "--key", &key]);
        }
        let output = odgm(&[&all, user, command].concat());
        (output.status.code(), stdout(&output) + &stderr(&output))
    };
    let password = at("password");
    let alice = ["--user", "alice", "--password-file", &password];
    let done = run("gate.example", &alice, &["put", "default/a", "hello"]);
    assert_eq!(done.0, Some(0), "{}", done.1);
    assert_eq!(run("gate.example", &[], &["get", "default/a", "--raw"]), (Some(0), "hello".to_owned()));
    let roles = |certificate, user| {
        let shown = run(certificate, user, &["access", "whoami"]).1;
        ["reader", "writer"].map(|role| shown.contains(role))
    };
    assert_eq!(
        [roles("gate.example", &alice), roles("other.example", &alice)],
        [[true, true], [false, true]]
    );
    for (certificate, user, command, cause) in [
        ("gate.example", &[][..], &["put", "default/a", "bye"][..], "FORBIDDEN"),
        ("other.example", &[], &["get", "default/a"], "it has no role"),
        ("foreign.example", &alice, &["get", "default/a"], "rejected the client certificate"),
        ("", &alice, &["get", "default/a"], "requires a client certificate"),
    ] {
        let refused = run(certificate, user, command);
        assert!(refused.0 == Some(1) && refused.1.contains(cause), "{protocol} {certificate}: {refused:?}");
    }
}

/// Starts one node with access control. Also returns the CA path that a stock zenoh client needs to connect.
fn encrypted(protocol: &'static str) -> (Cluster, String) {
    let mut cluster = Cluster::prepare(&Setup { nodes: 1, partitions: 1, ..Setup::default() });
    let authority = cluster.encrypt(protocol).authorities.unwrap();
    cluster.restart();
    (cluster, format!("{authority:?}"))
}

async fn stock_client(cluster: &Cluster, authority: &str) -> zenoh::Session {
    let settings = [("mode", "\"client\""), ("transport/link/tls/root_ca_certificate", authority)];
    super::open(cluster[0].endpoint(), "admin", &settings).await
}

#[tokio::test(flavor = "multi_thread")]
async fn over_quic_no_put_overtakes_the_declaration_of_its_publisher() {
    const COUNT: usize = 50;
    let (cluster, authority) = encrypted("quic");
    let client = stock_client(&cluster, &authority).await;
    for number in 0..COUNT {
        let publisher = client.declare_publisher(format!("odgm/default/0/o{number}"));
        publisher.congestion_control(CongestionControl::Block).await.unwrap().put("x").await.unwrap();
    }
    until(&client, "odgm/default/0/*", |answers| answers.samples.len() == COUNT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_vanish_during_the_handshake_do_not_block_others() {
    let (cluster, authority) = encrypted("tls");
    let _vanished = vanishing_clients(cluster[0].endpoint(), 300).await;
    stock_client(&cluster, &authority).await.close().await.unwrap();

    // The client's first datagram reaches the node, but the reply is lost.
    let (cluster, authority) = encrypted("quic");
    let radio = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let lost = format!("quic/{}", radio.local_addr().unwrap());
    let robot = tokio::task::spawn_blocking(move || {
        odgm(&["--connect", &lost, "--timeout", "1s", "get", "default/a"])
    });
    let mut datagram = [0; 2048];
    let bytes = radio.recv(&mut datagram).await.unwrap();
    radio.send_to(&datagram[..bytes], cluster[0].clients.address()).await.unwrap();
    while radio.recv_from(&mut datagram).await.unwrap().1.port() != cluster[0].clients.number() {}
    // zenoh's own listener would be blocked for 30 s, and this client gives up after 10.
    stock_client(&cluster, &authority).await.close().await.unwrap();
    assert_eq!(robot.await.unwrap().status.code(), Some(3));
}

#[test]
fn nodes_form_a_cluster_although_their_certificates_have_expired() {
    let mut cluster = Cluster::prepare(&Setup { nodes: 2, partitions: 1, ..Setup::default() });
    cluster.encrypt("tls");
    Authority::create(cluster.dir(), "ca")
        .sign_with("node", |certificate| certificate.not_after = rcgen::date_time_ymd(2001, 1, 1));
    for node in cluster.iter_mut() {
        node.set("zenoh.config.transport.link.tls.enable_mtls=true");
    }
    cluster.restart();
    let reach =
        |node: &Node| node.status().unwrap()["health"]["cluster"]["unreachable_for_clients"].to_string();
    odgm_harness::until("the client ports are connected", || cluster.iter().all(|node| reach(node) == "[]"));
}
