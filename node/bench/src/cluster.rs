//! The processes under test: nodes and echo servers, started from this program and killed with it.

use std::collections::HashMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::held_port::HeldPort;

use crate::echo;
use crate::error::Error;

/// Number of nodes or echo servers to start.
pub(super) const NODES: usize = 3;
/// The unit in which Linux reports process CPU time to user space.
const TICK: Duration = Duration::from_millis(10);

/// Child processes and their client endpoints. The processes are killed on drop.
pub(super) struct Cluster {
    program: PathBuf,
    children: Mutex<Vec<Child>>,
    ports: Vec<u16>,
    logs: Vec<PathBuf>,
    /// Reserves the ports until the processes listen on them.
    _held: Vec<HeldPort>,
}

impl Cluster {
    /// Starts echo servers that are connected to each other.
    pub(super) async fn echo(count: usize, dir: &Path) -> Result<Self, Error> {
        let (held, ports) = free_ports(count)?;
        let mut cluster = Cluster::empty(own_program()?, ports.clone(), held);
        for (n, port) in ports.iter().enumerate() {
            let peers: Vec<_> =
                ports.iter().filter(|other| *other != port).map(|port| endpoint(*port)).collect();
            let arguments = [
                "bench".to_owned(),
                "echo-server".to_owned(),
                format!("--listen={}", endpoint(*port)),
                format!("--peers={}", peers.join(",")),
                format!("--serves={}", echo::key(n)),
            ];
            cluster.start(&arguments, &dir.join(format!("echo-{n}.log")))?;
        }
        cluster.await_listening().await?;
        Ok(cluster)
    }

    /// Starts nodes `bench-0`, `bench-1` … that bootstrap a cluster with `collections`, given as YAML.
    pub(super) fn nodes(count: usize, dir: &Path, collections: &str) -> Result<Self, Error> {
        Self::nodes_of(own_program()?, count, dir, collections)
    }

    /// Like `nodes`, but runs the given executable.
    pub(super) fn nodes_of(
        program: PathBuf,
        count: usize,
        dir: &Path,
        collections: &str,
    ) -> Result<Self, Error> {
        let (held, ports) = free_ports(count * 3)?;
        let (clients, rest) = ports.split_at(count);
        let (members, http) = rest.split_at(count);
        let list = |ports: &[u16]| {
            let endpoints: Vec<_> = ports.iter().map(|port| endpoint(*port)).collect();
            endpoints.join(",")
        };
        let mut cluster = Cluster::empty(program, clients.to_vec(), held);
        for n in 0..count {
            let others = |ports: &[u16]| {
                let others: Vec<_> = ports.iter().filter(|port| **port != ports[n]).copied().collect();
                list(&others)
            };
            let settings = [
                format!("node.name=bench-{n}"),
                format!("node.data_dir={}", dir.join(format!("node-{n}")).display()),
                "cluster.name=bench".to_owned(),
                format!("cluster.listen={}", endpoint(members[n])),
                format!("cluster.peers={}", others(members)),
                format!("cluster.expected_nodes={count}"),
                "cluster.bootstrap=bench-0".to_owned(),
                format!("zenoh.listen={}", endpoint(clients[n])),
                format!("zenoh.connect={}", others(clients)),
                format!("http.listen=127.0.0.1:{}", http[n]),
                format!("collections=[{collections}]"),
            ];
            let mut arguments = vec!["start".to_owned()];
            arguments.extend(settings.into_iter().map(|setting| format!("--set={setting}")));
            cluster.start(&arguments, &dir.join(format!("node-{n}.log")))?;
        }
        Ok(cluster)
    }

    fn empty(program: PathBuf, ports: Vec<u16>, held: Vec<HeldPort>) -> Self {
        Cluster { program, children: Mutex::default(), ports, logs: Vec::new(), _held: held }
    }

    /// Returns the client endpoints.
    pub(super) fn endpoints(&self) -> Vec<String> {
        self.ports.iter().map(|port| endpoint(*port)).collect()
    }

    fn start(&mut self, arguments: &[String], log: &Path) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::Failed(format!("failed to start a process: {error}"));
        let stderr = File::create(log).map_err(failed)?;
        let child = Command::new(&self.program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .map_err(failed)?;
        self.children().push(child);
        self.logs.push(log.to_owned());
        Ok(())
    }

    /// Sends SIGKILL to process `n` and waits for it to exit.
    pub(super) fn kill(&self, n: usize) -> Result<(), Error> {
        let mut children = self.children();
        let failed = |error: &dyn std::fmt::Display| Error::Failed(format!("failed to kill a node: {error}"));
        let child = children.get_mut(n).ok_or_else(|| failed(&"no such node"))?;
        child.kill().and_then(|()| child.wait()).map(drop).map_err(|error| failed(&error))
    }

    /// Returns the total CPU time of the processes.
    pub(super) fn processor_time(&self) -> Duration {
        let of = |child: &Child| {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
            // User and system time are the 12th and 13th fields after the name, which may contain spaces.
            let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
            let ticks = fields.split_whitespace().skip(11).take(2);
            ticks.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>()
        };
        TICK * u32::try_from(self.children().iter().map(of).sum::<u64>()).unwrap_or(u32::MAX)
    }

    /// Returns the number of voluntary and involuntary context switches of each thread.
    pub(super) fn switches(&self) -> HashMap<PathBuf, u64> {
        let threads = |child: &Child| std::fs::read_dir(format!("/proc/{}/task", child.id()));
        let children = self.children();
        let threads = children.iter().filter_map(|child| threads(child).ok()).flatten().flatten();
        threads.map(|thread| (thread.path(), switches(&thread.path().join("status")))).collect()
    }

    /// Returns the context switches since `before`. Counted per thread, because the count of a thread
    /// disappears when it exits.
    pub(super) fn switches_since(&self, before: &HashMap<PathBuf, u64>) -> u64 {
        let since =
            |(thread, count): (PathBuf, u64)| count.saturating_sub(before.get(&thread).copied().unwrap_or(0));
        self.switches().into_iter().map(since).sum()
    }

    /// Returns the process ids.
    pub(super) fn ids(&self) -> Vec<u32> {
        self.children().iter().map(Child::id).collect()
    }

    /// Fails if any process has exited.
    pub(super) fn check(&self) -> Result<(), Error> {
        for child in self.children().iter_mut() {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(Error::Failed(format!("a benchmarked process exited: {status}{}", self.logs())));
            }
        }
        Ok(())
    }

    /// Returns the last log lines of each process.
    pub(super) fn logs(&self) -> String {
        let tail = |path: &PathBuf| {
            let text = std::fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<_> = text.lines().collect();
            lines[lines.len().saturating_sub(5)..].join("\n")
        };
        self.logs.iter().map(|path| format!("\n{}:\n{}", path.display(), tail(path))).collect()
    }

    /// Waits until every process accepts client connections.
    pub(super) async fn await_listening(&self) -> Result<(), Error> {
        for port in &self.ports {
            for attempt in 0.. {
                self.check()?;
                if tokio::net::TcpStream::connect(("127.0.0.1", *port)).await.is_ok() {
                    break;
                }
                if attempt > 300 {
                    return Err(Error::Failed(format!(
                        "timed out waiting for a listener on port {port}{}",
                        self.logs()
                    )));
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    fn children(&self) -> std::sync::MutexGuard<'_, Vec<Child>> {
        self.children.lock().unpoisoned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.children().iter_mut() {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

pub(super) fn own_program() -> Result<PathBuf, Error> {
    std::env::current_exe()
        .map_err(|error| Error::Failed(format!("failed to locate the current executable: {error}")))
}

/// Reads the number of context switches of a thread from its status file.
fn switches(status: &Path) -> u64 {
    let status = std::fs::read_to_string(status).unwrap_or_default();
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

fn endpoint(port: u16) -> String {
    format!("tcp/127.0.0.1:{port}")
}

/// Reserves ports. Returns the guards that hold the reservations, and the port numbers.
fn free_ports(count: usize) -> Result<(Vec<HeldPort>, Vec<u16>), Error> {
    let held: Result<Vec<_>, _> = (0..count).map(|_| HeldPort::bind()).collect();
    let held = held.map_err(|error| Error::Failed(format!("ports: {error}")))?;
    let numbers = held.iter().map(HeldPort::number).collect();
    Ok((held, numbers))
}
