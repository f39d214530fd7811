//! A node as a process of its own: started, asked, frozen, killed, and started again on the same ports.

use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use odgm_shard::client::{ClientOptions, GridClient};
use odgm_transport::held_port::HeldPort;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::wait::PAUSE;
use crate::{DEADLINE, odgm_with, program, stderr, stdout, within};

/// How long a node may take to answer over HTTP: one that is frozen never does.
const ANSWER: Duration = Duration::from_secs(2);
/// Lines of a log that say how it ended.
const LAST_LINES: usize = 30;

/// A node. Killed when it is dropped.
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
    /// Where clients connect.
    pub clients: HeldPort,
    /// The same as an endpoint of zenoh.
    endpoint: String,
    /// Where the other nodes connect.
    pub cluster: HeldPort,
    /// Where it answers over HTTP.
    pub http: HeldPort,
    /// Its directory, when it has one to itself.
    own: Option<TempDir>,
}

impl Node {
    /// A node that is ready, as it is without any configuration.
    pub fn start() -> Self {
        Self::start_with(None, &[])
    }

    /// The same with a configuration file, and with settings as `odgm start --set` takes them.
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

    /// A node that does not run yet.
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

    /// Another process with the settings of this one, on ports of its own.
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

    /// A further `--set`, from the next start on.
    pub fn set(&mut self, setting: &str) {
        self.arguments.push(format!("--set={setting}"));
    }

    /// Further variables of its environment, from the next start on.
    pub fn set_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        self.environment.extend(variables);
    }

    /// Where its data are.
    pub fn data_dir(&self) -> &Path {
        &self.data
    }

    /// The directory with its data and its log, where a test can put files, too.
    pub fn dir(&self) -> &Path {
        self.log.parent().unwrap()
    }

    /// Where clients connect, as zenoh names it.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Has clients connect by `tls` or `quic`, from the next start on.
    pub fn listen_by(&mut self, protocol: &str) {
        self.endpoint = format!("{protocol}/{}", self.clients.address());
        self.set(&format!("zenoh.listen={}", self.endpoint));
    }
}

/// Its process.
impl Node {
    /// Starts the stopped process on its present data.
    pub fn launch(&mut self) {
        assert!(self.child.is_none(), "{} runs", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    /// Starts the process, and waits until it is ready.
    pub fn restart(&mut self) {
        self.launch();
        self.await_ready();
    }

    /// Waits until `/readyz` says yes.
    pub fn await_ready(&mut self) {
        let start = Instant::now();
        while !self.is_ready() {
            if let Some(status) = self.ended() {
                panic!("{} ended: {status}\n{}", self.name, self.last_log());
            }
            let is_late = start.elapsed() > DEADLINE;
            assert!(
                !is_late,
                "{} is not ready: {}\n{}",
                self.name,
                self.fetch("/readyz?verbose"),
                self.last_log()
            );
            std::thread::park_timeout(PAUSE);
        }
    }

    /// SIGKILL; returns when the process is gone.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("a node that runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// SIGTERM; its exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.signal_stop();
        self.child.take().expect("a node that runs").wait().unwrap().code()
    }

    /// SIGTERM, without waiting for the end.
    pub fn signal_stop(&self) {
        self.signal(Signal::TERM);
    }

    /// SIGKILL, without waiting for the end; it may have ended by itself.
    pub(crate) fn signal_kill(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
        }
    }

    /// SIGSTOP: the process keeps its connections and does nothing.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    /// SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("a node that runs");
        kill_process(Pid::from_child(child), signal).unwrap();
    }

    /// Whether it was started, and neither killed nor seen to end since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// How it ended by itself. Returned once.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().unwrap()?;
        self.child = None;
        Some(status)
    }

    /// Waits until it ends by itself; its exit code.
    pub fn await_end(&mut self) -> Option<i32> {
        let mut ended = None;
        let what = format!("{} ends by itself", self.name);
        within(2 * DEADLINE, &what, || {
            ended = self.ended();
            ended.is_some()
        });
        ended.and_then(|status| status.code())
    }
}

/// What it says.
impl Node {
    /// Whether `/readyz` says yes now.
    pub fn is_ready(&self) -> bool {
        self.fetch("/readyz").starts_with("HTTP/1.1 200")
    }

    /// The answer to an HTTP request; empty while nobody listens, or the process is frozen.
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

    /// `/status`; `None` while the node does not answer.
    pub fn status(&self) -> Option<Value> {
        let reply = self.fetch("/status");
        serde_json::from_str(reply.split_once("\r\n\r\n")?.1).ok()
    }

    /// The replicas that it runs of a collection, as `/status` shows them; none while it does not answer.
    pub fn shards(&self, collection: &str) -> Vec<Value> {
        let status = self.status().unwrap_or_default();
        let shards = status["shards"].as_array().cloned().unwrap_or_default();
        shards.into_iter().filter(|shard| shard["collection"] == collection).collect()
    }

    /// The first of them.
    pub fn shard(&self, collection: &str) -> Option<Value> {
        self.shards(collection).into_iter().next()
    }

    /// How many partitions of a collection it serves.
    pub fn served(&self, collection: &str) -> usize {
        self.shards(collection).iter().filter(|shard| shard["role"] == "serving").count()
    }

    /// What it logged, over all its lives.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// What it logged last, and everything since its first panic if it has panicked since its last start.
    pub fn last_log(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let first = lines.len().saturating_sub(LAST_LINES);
        let life = lines.iter().rposition(|line| line.contains(" starting node=")).unwrap_or(0);
        let panic = (life..first).find(|line| lines[*line].contains("panicked at"));
        lines[panic.unwrap_or(first)..].join("\n")
    }

    /// Resident memory, in KiB.
    pub fn resident_kib(&self) -> u64 {
        let pid = self.child.as_ref().expect("a node that runs").id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or_default()
    }
}

/// Its clients.
impl Node {
    /// A client that knows this node alone.
    pub async fn client(&self) -> GridClient {
        connect(vec![self.endpoint().to_owned()]).await
    }

    /// Runs a command against it.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(arguments, "")
    }

    /// Runs a command against it, with this on stdin.
    pub fn run_with(&self, arguments: &[&str], stdin: &str) -> Output {
        let all = [&["--connect", self.endpoint(), "--timeout", "60s"], arguments].concat();
        odgm_with(&all, stdin, &[])
    }

    /// What a command prints that must succeed, without the end of the line.
    pub fn done(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:?}\n{}", self.last_log());
        stdout(&output).trim_end().to_owned()
    }

    /// The same as JSON.
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.done(&[&["-o", "json"], arguments].concat())).unwrap()
    }

    /// What a command says that must be refused.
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
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
        keep_after_panic(&mut self.own);
    }
}

/// After a panic the directory of the nodes stays, so that its cause can be found.
pub(crate) fn keep_after_panic(own: &mut Option<TempDir>) {
    if std::thread::panicking()
        && let Some(own) = own.take()
    {
        eprintln!("data and logs are in {}", own.keep().display());
    }
}

/// A client of the first of these endpoints that answers.
pub(crate) async fn connect(endpoints: Vec<String>) -> GridClient {
    let options = SessionOptions { connect_timeout: Some(DEADLINE), ..SessionOptions::client(endpoints) };
    let session = ZenohSession::open(&options, "test").await.unwrap();
    GridClient::new(session, ClientOptions { deadline: DEADLINE, ..ClientOptions::default() })
}
