//! A node in its own process, which can be started, queried, frozen, killed and restarted on the same ports.

use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use odgm_shard_client::{ClientOptions, GridClient};
use odgm_transport::held_port::HeldPort;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use tempfile::TempDir;

use crate::wait::pause;
use crate::{DEADLINE, odgm_with, program, stderr, stdout, until, within};

/// Timeout of an HTTP request. A frozen node never responds.
const ANSWER: Duration = Duration::from_secs(2);
/// Number of log lines shown to explain how a node exited.
const LAST_LINES: usize = 30;

/// A node process. It is killed on drop.
#[derive(Debug)]
pub struct Node {
    /// Used in messages only.
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    child: Option<Child>,
    data: PathBuf,
    log: PathBuf,
    /// The port for clients.
    pub clients: HeldPort,
    /// The client port as a zenoh endpoint.
    endpoint: String,
    /// The port for other nodes.
    pub cluster: HeldPort,
    /// The HTTP port.
    pub http: HeldPort,
    /// The node's temporary directory, if it has its own.
    own: Option<TempDir>,
}

impl Node {
    /// Starts a node with the default configuration and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(None, &[])
    }

    /// Like `start`, with a configuration file and with settings in the format of `odgm start --set`.
    pub fn start_with(config: Option<&Path>, settings: &[&str]) -> Self {
        let own = tempfile::tempdir().unwrap();
        let (data, log) = (own.path().join("data"), own.path().join("log"));
        let mut node = Node::prepare("odgm-0".to_owned(), program(), data, log);
        node.arguments.extend(config.map(|file| format!("--config={}", file.display())));
        settings.iter().for_each(|setting| node.set(setting));
        node.own = Some(own);
        node.restart();
        node
    }

    /// Prepares a node without starting it.
    pub(crate) fn prepare(name: String, program: PathBuf, data: PathBuf, log: PathBuf) -> Self {
        let [clients, cluster, http] = std::array::from_fn(|_| HeldPort::any());
        let (arguments, environment) = (vec!["start".to_owned()], Vec::new());
        let (child, own) = (None, None);
        let endpoint = clients.endpoint().to_owned();
        let mut node = Node {
            name,
            program,
            arguments,
            environment,
            child,
            data,
            log,
            clients,
            endpoint,
            cluster,
            http,
            own,
        };
        node.set_own_places();
        node
    }

    /// Prepares another process with the same settings, on its own ports.
    pub(crate) fn copy(&self, name: String, data: PathBuf, log: PathBuf) -> Self {
        let mut copy = Node::prepare(name, self.program.clone(), data, log);
        (copy.arguments, copy.environment) = (self.arguments.clone(), self.environment.clone());
        copy.set_own_places();
        copy
    }

    fn set_own_places(&mut self) {
        self.set(&format!("node.data_dir={}", self.data.display()));
        self.set(&format!("zenoh.listen={}", self.clients.endpoint()));
        self.set(&format!("cluster.listen={}", self.cluster.endpoint()));
        self.set(&format!("http.listen={}", self.http.address()));
    }

    /// Adds a `--set` argument, effective from the next start.
    pub fn set(&mut self, setting: &str) {
        self.arguments.push(format!("--set={setting}"));
    }

    /// Adds environment variables, effective from the next start.
    pub fn set_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        self.environment.extend(variables);
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data
    }

    /// Returns the directory that holds the node's data and log. Tests may also put files there.
    pub fn dir(&self) -> &Path {
        self.log.parent().unwrap()
    }

    /// Returns the zenoh endpoint for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Makes the client port use `tls` or `quic`, effective from the next start.
    pub fn listen_by(&mut self, protocol: &str) {
        self.endpoint = format!("{protocol}/{}", self.clients.address());
        self.set(&format!("zenoh.listen={}", self.endpoint));
    }
}

/// Process control.
impl Node {
    /// Starts the stopped process on its existing data.
    pub fn launch(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    /// Starts the process and waits until it is ready.
    pub fn restart(&mut self) {
        self.launch();
        self.await_ready();
    }

    /// Waits until `/readyz` reports that the node is ready.
    pub fn await_ready(&mut self) {
        let start = Instant::now();
        while !self.is_ready() {
            if let Some(status) = self.ended() {
                panic!("{} exited: {status}\n{}", self.name, self.last_log());
            }
            let is_late = start.elapsed() > DEADLINE;
            assert!(
                !is_late,
                "{} is not ready: {}\n{}",
                self.name,
                self.fetch("/readyz?verbose"),
                self.last_log()
            );
            std::thread::park_timeout(pause(start));
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("the node must be running");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends SIGTERM, waits for the process to exit, and returns its exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.signal_stop();
        self.child.take().expect("the node must be running").wait().unwrap().code()
    }

    /// Sends SIGTERM without waiting for the process to exit.
    pub fn signal_stop(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGHUP, which makes the node read its users and certificates now.
    pub fn signal_reload(&self) {
        self.signal(Signal::HUP);
    }

    /// Sends SIGKILL without waiting. The process may already have exited.
    pub(crate) fn signal_kill(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
        }
    }

    /// Stops the process: it keeps its connections but does not run.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        // The other threads continue until the one that receives the signal is scheduled.
        let pid = Pid::from_child(self.child.as_ref().expect("the node must be running"));
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        until("all threads have stopped", || {
            waitid(WaitId::Pid(pid), options | WaitIdOptions::NOHANG).unwrap().is_some()
        });
    }

    /// Sends SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the node must be running");
        kill_process(Pid::from_child(child), signal).unwrap();
    }

    /// Returns whether the process was started and has not been killed or seen to exit since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the exit status if the process has exited on its own. The status is returned only once.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().unwrap()?;
        self.child = None;
        Some(status)
    }

    /// Waits until the process exits on its own, and returns its exit code.
    pub fn await_end(&mut self) -> Option<i32> {
        let mut ended = None;
        let what = format!("{} exits on its own", self.name);
        within(2 * DEADLINE, &what, || {
            ended = self.ended();
            ended.is_some()
        });
        ended.and_then(|status| status.code())
    }
}

/// Status and logs.
impl Node {
    /// Returns whether `/readyz` currently reports that the node is ready.
    pub fn is_ready(&self) -> bool {
        self.fetch("/readyz").starts_with("HTTP/1.1 200")
    }

    /// Returns the response to an HTTP request; empty if the node is not listening or is frozen.
    pub fn fetch(&self, path: &str) -> String {
        let mut reply = String::new();
        if let Ok(mut stream) = TcpStream::connect(self.http.address()) {
            stream.set_read_timeout(Some(ANSWER)).unwrap();
            let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n");
            let _ = stream.write_all(request.as_bytes());
            let _ = stream.read_to_string(&mut reply);
        }
        reply
    }

    /// Returns `/status`, or `None` if the node does not respond.
    pub fn status(&self) -> Option<Value> {
        let reply = self.fetch("/status");
        serde_json::from_str(reply.split_once("\r\n\r\n")?.1).ok()
    }

    /// Returns the node's replicas of a collection as shown by `/status`; empty if the node does not respond.
    pub fn shards(&self, collection: &str) -> Vec<Value> {
        let status = self.status().unwrap_or_default();
        let shards = status["shards"].as_array().cloned().unwrap_or_default();
        shards.into_iter().filter(|shard| shard["collection"] == collection).collect()
    }

    /// Returns the node's first replica of a collection.
    pub fn shard(&self, collection: &str) -> Option<Value> {
        self.shards(collection).into_iter().next()
    }

    /// Returns the number of partitions of a collection that the node serves.
    pub fn served(&self, collection: &str) -> usize {
        self.shards(collection).iter().filter(|shard| shard["role"] == "serving").count()
    }

    /// Returns the node's log across all restarts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Returns the last lines of the log. If the node has panicked since its last start, includes everything
    /// since the first panic.
    pub fn last_log(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let first = lines.len().saturating_sub(LAST_LINES);
        let life = lines.iter().rposition(|line| line.contains(" starting node=")).unwrap_or(0);
        let panic = (life..first).find(|line| lines[*line].contains("panicked at"));
        lines[panic.unwrap_or(first)..].join("\n")
    }

    /// Returns the resident memory, in KiB.
    pub fn resident_kib(&self) -> u64 {
        let pid = self.child.as_ref().expect("the node must be running").id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or_default()
    }
}

/// Clients and commands.
impl Node {
    /// Returns a client that connects only to this node.
    pub async fn client(&self) -> GridClient {
        connect(vec![self.endpoint().to_owned()]).await
    }

    /// Runs a command against this node.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(arguments, "")
    }

    /// Runs a command against this node with the given stdin.
    pub fn run_with(&self, arguments: &[&str], stdin: &str) -> Output {
        let all = [&["--connect", self.endpoint(), "--timeout", "60s"], arguments].concat();
        odgm_with(&all, stdin, &[])
    }

    /// Runs a command that must succeed, and returns its stdout without trailing whitespace.
    pub fn done(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:?}\n{}", self.last_log());
        stdout(&output).trim_end().to_owned()
    }

    /// Like `done`, but requests and parses JSON output.
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.done(&[&["-o", "json"], arguments].concat())).unwrap()
    }

    /// Runs a command that must be rejected, and returns its stderr.
    pub fn refused(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}\n{}", self.last_log());
        assert!(output.stdout.is_empty(), "{arguments:?}: {output:?}");
        stderr(&output)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        keep_after_panic(&mut self.own);
    }
}

/// Keeps the directory of the nodes after a panic, so that the cause can be investigated.
pub(crate) fn keep_after_panic(own: &mut Option<TempDir>) {
    if std::thread::panicking()
        && let Some(own) = own.take()
    {
        eprintln!("data and logs are in {}", own.keep().display());
    }
}

/// Returns a client connected to the first of these endpoints that responds.
pub(crate) async fn connect(endpoints: Vec<String>) -> GridClient {
    let options = SessionOptions { connect_timeout: Some(DEADLINE), ..SessionOptions::client(endpoints) };
    let session = ZenohSession::open(&options, "test").await.unwrap();
    GridClient::new(session, ClientOptions { deadline: DEADLINE, ..ClientOptions::default() })
}
