//! The commands of the chart, against real nodes and a stand-in for the Kubernetes API.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};

use odgm_harness::{Authority, Cluster, Setup, program, until};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::tour::Tour;

pub(super) const COMMANDS: &str = "kubernetes";

/// Gives a command the files of a service account, in a mount namespace of its own.
const IN_POD: &str = r#"account=/var/run/secrets/kubernetes.io/serviceaccount
mount -t tmpfs pod /var/run
mkdir -p $account
cp ca.pem $account/ca.crt
printf test | tee $account/token >$account/namespace
exec "$0" "$@""#;

fn unshared() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount"]);
    command
}

/// Serves one StatefulSet with two pods. Returns the port, and the objects that clients create.
fn serve_api(dir: &Path) -> (u16, mpsc::Receiver<Value>) {
    Authority::create(dir, "ca").sign("api");
    let certificate = CertificateDer::from_pem_file(dir.join("api.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join("api.key")).unwrap();
    let tls = Arc::new(
        ServerConfig::builder_with_provider(Arc::new(odgm_transport::crypto::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (create, created) = mpsc::channel();
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let mut stream = BufReader::new(StreamOwned::new(
                ServerConnection::new(tls.clone()).unwrap(),
                socket.unwrap(),
            ));
            let head: Vec<_> =
                stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            let (status, body) = if head[0].starts_with("POST ") {
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
                create
                    .send(serde_json::from_reader(stream.by_ref().take(length.parse().unwrap())).unwrap())
                    .unwrap();
                ("201 Created", json!({}))
            } else if head[0].starts_with("GET /apis/apps/v1/namespaces/test/statefulsets/odgm ") {
                ("200 OK", json!({"spec": {"replicas": 2}}))
            } else {
                ("404 Not Found", json!({}))
            };
            let length = body.to_string().len();
            let reply =
                format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.get_mut().write_all(reply.as_bytes()).unwrap();
        }
    });
    (port, created)
}

#[test]
fn the_hooks_of_the_chart_create_secrets_and_remove_surplus_nodes() {
    let permitted = unshared().arg("true").output();
    if !permitted.as_ref().is_ok_and(|output| output.status.success()) {
        assert!(std::env::var_os("CI").is_none(), "the test cannot run: {permitted:?}");
        return eprintln!("skipped: {permitted:?}");
    }
    let settings = vec!["collections=[{name: default, partitions: 3, replicas: 1}]".to_owned()];
    let cluster = Cluster::start(&Setup { settings, ..Setup::default() });
    let tour = Tour::of(COMMANDS, &cluster[0]);
    let (port, created) = serve_api(tour.dir());
    let in_pod = |line| {
        let mut pod = unshared();
        pod.args(["sh", "-ec", IN_POD]).arg(program());
        pod.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").env("KUBERNETES_SERVICE_PORT", port.to_string());
        tour.run_as(pod, line);
    };
    let nodes = || cluster[0].json(&["node", "list"]).as_array().unwrap().len();
    tour.run("put default/alice hello");
    until("the cluster is healthy", || tour.run("status").contains("healthy"));

    in_pod("kubernetes secrets odgm --tls-name odgm");
    let secrets: Vec<_> = created.try_iter().map(|secret| secret["metadata"]["name"].clone()).collect();
    assert_eq!(secrets, ["odgm-access", "odgm-ca", "odgm-tls"]);
    in_pod("kubernetes pre-stop --pod odgm-1");
    assert_eq!(nodes(), 3);
    in_pod("kubernetes pre-stop --pod odgm-2");
    assert_eq!(nodes(), 2);
    in_pod("kubernetes prepare odgm --replicas 1");
    assert_eq!(nodes(), 1);
    assert_eq!(tour.run("get default/alice"), "hello");
}
