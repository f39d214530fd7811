//! A refused login, certificate or request is reported with its cause, and not as an outage.

use odgm_harness::{Authority, Cluster, Node, Setup, collection, key, odgm, stderr, stdout, until};
use odgm_shard_client::{ClientError, GridClient, Put};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::login::Login;

const USERS: [&str; 3] = [
    "access.users.rita={password: password of rita, roles: [reader]}",
    "access.users.arm={password: password of arm, roles: [arms]}",
    "access.roles.arms=[{collections: [default], objects: [arm-], allow: [read, write, events]}]",
];

fn start(protocol: &'static str) -> (Cluster, Login) {
    let settings = USERS.map(str::to_owned).to_vec();
    let mut cluster = Cluster::prepare(&Setup { nodes: 1, partitions: 1, settings, ..Setup::default() });
    let login = cluster.encrypt(protocol);
    for user in ["rita", "arm"] {
        std::fs::write(cluster.dir().join(user), format!("password of {user}")).unwrap();
    }
    Authority::create(cluster.dir(), "other");
    cluster.restart();
    (cluster, login)
}

/// The timeout is longer than any test: a command that retries fails the test by not returning.
fn run(cluster: &Cluster, endpoint: &str, line: &str) -> (Option<i32>, String) {
    let line = format!("--connect {endpoint} --timeout 1h {line}")
        .replace("DIR", &cluster.dir().display().to_string());
    let output = odgm(&line.split_whitespace().collect::<Vec<_>>());
    (output.status.code(), stdout(&output) + &stderr(&output))
}

#[test]
fn the_command_line_names_the_cause_on_every_transport() {
    const RITA: &str = "--user rita --password-file DIR/rita";
    const ARM: &str = "--user arm --password-file DIR/arm --cacert DIR/ca.pem";
    for protocol in ["tcp", "tls", "quic"] {
        let (cluster, _) = start(protocol);
        let own = cluster[0].endpoint();
        let mut cases = vec![
            (
                own.to_owned(),
                "--user rita --password-file DIR/arm --cacert DIR/ca.pem get default/a".to_owned(),
                1,
                "wrong password",
            ),
            (own.to_owned(), "--cacert DIR/ca.pem get default/a".to_owned(), 1, "requires a login"),
            (own.to_owned(), format!("{RITA} --cacert DIR/ca.pem put default/a b"), 1, "FORBIDDEN"),
            (own.to_owned(), format!("{RITA} --cacert DIR/ca.pem cluster status"), 1, "FORBIDDEN"),
            (own.to_owned(), format!("{ARM} list default"), 1, "FORBIDDEN"),
            (own.to_owned(), format!("{ARM} watch default"), 1, "may not subscribe"),
            (own.to_owned(), format!("{ARM} watch default --from 1"), 1, "FORBIDDEN"),
            (own.to_owned(), format!("{ARM} access whoami"), 0, "arm-"),
        ];
        if protocol != "tcp" {
            cases.extend([
                (own.to_owned(), format!("{RITA} get default/a"), 1, "--cacert"),
                (
                    own.to_owned(),
                    format!("{RITA} --cacert DIR/other.pem get default/a"),
                    1,
                    "trusted authority",
                ),
                (own.to_owned(), format!("{RITA} --cacert DIR/none.pem get default/a"), 2, "none.pem"),
                (
                    own.replace("127.0.0.1", "localhost"),
                    format!("{ARM} get default/a"),
                    1,
                    "not valid for name",
                ),
            ]);
        }
        if protocol == "tls" {
            cases.push((own.replace("tls/", "tcp/"), format!("{ARM} get default/a"), 1, "expects TLS"));
        }
        for (endpoint, line, code, cause) in cases {
            let (exit, said) = run(&cluster, &endpoint, &line);
            assert!(
                exit == Some(code) && said.contains(cause) && !said.contains("repeat"),
                "{endpoint} {line}: {exit:?} {said}"
            );
        }
        let log = cluster[0].log();
        assert!(
            log.lines()
                .any(|line| line.contains("login failed") && line.contains("\"rita\" address=127.0.0.1:")),
            "{log}"
        );
        until("the failed logins are counted", || {
            !cluster[0].fetch("/metrics").contains("odgm_failed_logins_total 0")
        });
    }
}

#[test]
fn a_refused_import_of_numbered_rows_leaves_no_row() {
    let (cluster, _) = start("tcp");
    std::fs::write(cluster.dir().join("rows.csv"), "n\n5\n6\n").unwrap();
    let arm =
        |line| run(&cluster, cluster[0].endpoint(), &format!("--user arm --password-file DIR/arm {line}"));
    let (exit, said) = arm("import default DIR/rows.csv --id-from-row --id-prefix arm-");
    assert!(exit == Some(1) && said.contains("FORBIDDEN"), "{exit:?} {said}");
    assert_eq!(arm("list default/arm-* --count"), (Some(0), "0\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_distinguishes_access_errors_from_an_outage() {
    let (cluster, admin) = start("tls");
    let rita =
        |password: &str| Login { user: Some(("rita".to_owned(), password.to_owned())), ..admin.clone() };
    let refused = GridClient::connect_as(cluster[0].endpoint(), &rita("a wrong password")).await.unwrap_err();
    assert!(matches!(refused, ClientError::Transport(odgm_transport::Error::Rejected(_))), "{refused}");

    let client = GridClient::connect_as(cluster[0].endpoint(), &rita("password of rita")).await.unwrap();
    assert_eq!(Vec::from_iter(client.roles().await.unwrap().into_keys()), ["reader"]);
    let refused = client.put(&collection("default"), &key("a"), Put::value("b"), None).await.unwrap_err();
    assert_eq!(refused.code(), Some(Code::Forbidden), "{refused}");
}

#[test]
fn a_node_without_access_control_reports_that_it_accepts_no_login() {
    let node = Node::start();
    let password = node.dir().join("password");
    std::fs::write(&password, "password of rita").unwrap();
    let said =
        node.refused(&["--user", "rita", "--password-file", password.to_str().unwrap(), "get", "default/a"]);
    assert!(said.contains("has no access control"), "{said}");
    assert!(node.done(&["access", "whoami"]).contains("no access control"));
}
