//! One node of the demo, as a process that its user can kill.

use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::commands::scratch::Ports;
use crate::output::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a node to become ready, on a slow and busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of log lines that explain a failure.
const LOG_LINES: usize = 10;

/// The process is killed when this is dropped, and stops by itself if the demo is killed.
pub(super) struct DemoNode {
    name: String,
    http: String,
    log: PathBuf,
    command: Command,
    child: Child,
}

impl DemoNode {
    /// Starts the node of the site with this number. `ports` are those of all its nodes.
    pub(super) fn of_site(
        program: &Path,
        directory: &Path,
        number: usize,
        ports: &[Ports],
        collections: &Value,
    ) -> Result<Self, Failure> {
        let own = &ports[number];
        let peers =
            ports.iter().map(|ports| ports.cluster.endpoint()).filter(|peer| *peer != own.cluster.endpoint());
        let config = json!({
            "cluster": {"peers": Vec::from_iter(peers), "expected_nodes": ports.len()},
            "collections": collections,
        });
        DemoNode::start(program, directory, format!("odgm-{number}"), own, config)
    }

    /// Starts a node with these ports and further settings.
    pub(super) fn start(
        program: &Path,
        directory: &Path,
        name: String,
        own: &Ports,
        mut config: Value,
    ) -> Result<Self, Failure> {
        config["node"] = json!({"name": name, "data_dir": name});
        config["cluster"]["listen"] = json!([own.cluster.endpoint()]);
        config["zenoh"] = json!({"listen": [own.clients.endpoint()]});
        config["http"] = json!({"listen": own.http.address(), "data": true});
        let file = directory.join(format!("{name}.yaml"));
        let log = directory.join(format!("{name}.log"));
        let failed = |error| Failure::Refused(format!("failed to start {name}: {error}"));
        std::fs::write(&file, config.to_string()).map_err(failed)?;
        let errors = OpenOptions::new().create(true).append(true).open(&log).map_err(failed)?;

        let mut command = Command::new(program);
        command.args(["start", "--until-eof", "--config"]).arg(file).current_dir(directory);
        // Ctrl-C must reach only the demo, which would otherwise report that its nodes have exited.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(errors).process_group(0);
        // Such variables override the file, and could point the node at real data or a real cluster.
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().to_ascii_uppercase().starts_with(b"ODGM_") {
                command.env_remove(variable);
            }
        }
        let child = command.spawn().map_err(failed)?;
        Ok(DemoNode { name, http: own.http.address().to_owned(), log, command, child })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the node is ready. Fails with the end of its log if it exits or takes too long.
    pub(super) async fn ready(&mut self) -> Result<(), Failure> {
        let http = self.http.clone();
        let ready = async {
            while !is_ready(&http).await.unwrap_or(false) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let problem = tokio::select! {
            () = ready => return Ok(()),
            status = self.exited() => format!("has exited ({})", status?),
            () = tokio::time::sleep(READY_TIMEOUT) => format!("is not ready after {READY_TIMEOUT:?}"),
        };
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines = Vec::from_iter(log.lines());
        let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        Err(Failure::Refused(format!("{} {problem}. Its log ends with:\n{end}", self.name)))
    }

    /// Waits until the process has exited.
    pub(super) async fn exited(&mut self) -> Result<ExitStatus, Failure> {
        loop {
            match self.child.try_wait() {
                Ok(Some(status)) => return Ok(status),
                Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(error) => {
                    return Err(Failure::Refused(format!("failed to wait for {}: {error}", self.name)));
                }
            }
        }
    }

    /// Starts a node that has exited, on its data.
    pub(super) fn restart(&mut self) -> Result<(), Failure> {
        let started = self.command.spawn();
        self.child =
            started.map_err(|error| Failure::Refused(format!("failed to start {}: {error}", self.name)))?;
        Ok(())
    }
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn is_ready(address: &str) -> std::io::Result<bool> {
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").await?;
    let mut status = *b"HTTP/1.0 000";
    connection.read_exact(&mut status).await?;
    Ok(status.ends_with(b" 200"))
}
