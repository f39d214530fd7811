//! Nodes of one cluster.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use odgm_shard_client::GridClient;
use tempfile::TempDir;

use crate::node::{connect, keep_after_panic};
use crate::{Node, program, until};

/// The setup of a cluster. The default is three nodes, with one collection replicated on all of them.
#[derive(Debug, Clone)]
pub struct Setup {
    /// Number of nodes.
    pub nodes: usize,
    /// Number of partitions of the `default` collection.
    pub partitions: u32,
    /// Additional `--set` arguments for each node.
    pub settings: Vec<String>,
    /// The binary to run instead of [`program`].
    pub program: Option<PathBuf>,
    /// A persistent directory to use instead of a temporary one.
    pub dir: Option<PathBuf>,
}

impl Default for Setup {
    fn default() -> Self {
        Setup { nodes: 3, partitions: 4, settings: Vec::new(), program: None, dir: None }
    }
}

/// The nodes `odgm-0`, `odgm-1` … of a cluster, indexed by number. The first node bootstraps the cluster.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    dir: PathBuf,
    /// Keeps the directory alive if it is temporary.
    own: Option<TempDir>,
}

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl Cluster {
    /// Starts a cluster and waits until its nodes are ready.
    pub fn start(setup: &Setup) -> Self {
        let mut cluster = Self::prepare(setup);
        cluster.restart();
        cluster
    }

    /// Prepares a cluster without starting its nodes.
    pub fn prepare(setup: &Setup) -> Self {
        let own = setup.dir.is_none().then(|| tempfile::tempdir().unwrap());
        let given = || setup.dir.clone().expect("setup.dir is set when there is no temporary directory");
        let dir = own.as_ref().map_or_else(given, |own| own.path().to_owned());
        let count = setup.nodes;
        let node = |n: usize| {
            let name = format!("odgm-{n}");
            let (data, log) = (dir.join(&name), dir.join(format!("{name}.log")));
            Node::prepare(name, setup.program.clone().unwrap_or_else(program), data, log)
        };
        let mut nodes: Vec<Node> = (0..count).map(node).collect();
        for n in 0..count {
            // Omit the node's own endpoint: a copy of the node has the same settings and must not connect to
            // the original.
            let others = |endpoint: fn(&Node) -> &str| {
                let others = nodes.iter().enumerate().filter(|(other, _)| *other != n);
                let endpoints: Vec<&str> = others.map(|(_, node)| endpoint(node)).collect();
                format!("[{}]", endpoints.join(", "))
            };
            let settings = [
                format!("node.name=odgm-{n}"),
                "cluster.bootstrap=odgm-0".to_owned(),
                format!("cluster.expected_nodes={count}"),
                format!("cluster.peers={}", others(|node| node.cluster.endpoint())),
                format!("zenoh.connect={}", others(Node::endpoint)),
                format!(
                    "collections=[{{name: default, partitions: {}, replicas: {count}}}]",
                    setup.partitions
                ),
            ];
            settings.iter().chain(&setup.settings).for_each(|setting| nodes[n].set(setting));
        }
        Cluster { nodes, dir, own }
    }

    /// Adds a process with the settings of a node, its own ports and this data directory, without starting
    /// it. The other nodes are not configured to connect to it.
    pub fn add(&mut self, node: usize, data: &Path) -> usize {
        let number = self.len();
        let name = format!("process-{number}");
        let log = self.dir.join(format!("{name}.log"));
        self.nodes.push(self.nodes[node].copy(name, data.to_owned(), log));
        number
    }

    /// Starts all nodes, which must be stopped, and waits until each is ready.
    pub fn restart(&mut self) {
        self.iter_mut().for_each(Node::launch);
        self.iter_mut().for_each(Node::await_ready);
    }

    /// Sends SIGKILL to all running nodes before waiting for any of them.
    pub fn kill_all(&mut self) {
        self.iter_mut().for_each(Node::signal_kill);
        self.iter_mut().filter(|node| node.is_started()).for_each(Node::kill);
    }

    /// Returns the directory that contains all nodes.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the client endpoint of each node.
    pub fn endpoints(&self) -> Vec<String> {
        self.iter().map(|node| node.endpoint().to_owned()).collect()
    }

    /// Returns a client that prefers one node and falls back to the others.
    pub async fn client(&self, node: usize) -> GridClient {
        let mut endpoints = self.endpoints();
        endpoints.rotate_left(node % self.len());
        connect(endpoints).await
    }

    /// Waits until a node serves the first partition of a collection, and returns its number.
    pub fn await_serving(&self, collection: &str) -> usize {
        let mut serving = None;
        until(&format!("a node serves {collection}"), || {
            let is = |node: &Node| node.shard(collection).is_some_and(|shard| shard["role"] == "serving");
            serving = self.iter().position(|node| node.is_started() && is(node));
            serving.is_some()
        });
        serving.expect("the wait ends only when a node serves")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
        keep_after_panic(&mut self.own);
    }
}
