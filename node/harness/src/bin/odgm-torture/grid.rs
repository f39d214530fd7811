//! Three nodes, the links between them, and a client connection.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use odgm_harness::clock::WallClocks;
use odgm_harness::load::{COORDINATION_COLLECTIONS, Connection, SAMPLES};
use odgm_harness::{Cluster, Plane, Setup, Wires, key};
use odgm_shard_client::{GridClient, Put, PutCondition};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::login::Login;
use rand::Rng;

use crate::disk::Disk;

/// The collections of expiring keys, one per replication kind. The histories use a different collection.
pub(crate) const EXPIRING: [&str; 2] = ["raft", "mst"];
/// The collection and the id of the value that slow readers request.
pub(crate) const BULK: &str = "bulk";
/// Number of nodes.
pub(crate) const NODES: usize = 3;
/// Number of partitions of the collection that the histories cover.
pub(crate) const PARTITIONS: u32 = 4;
/// Timeout of the initial startup of the nodes.
const BOOTSTRAP: Duration = Duration::from_secs(120);
/// Timeout of a graceful shutdown.
const STOPPING: Duration = Duration::from_secs(90);
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(50);

/// The cluster.
#[derive(Debug)]
pub(crate) struct Grid {
    nodes: Cluster,
    pub(crate) wires: Wires,
    pub(crate) login: Login,
    frozen: [bool; NODES],
    connection: Connection,
    collection: CollectionName,
    program: PathBuf,
    /// Declared after the nodes, so that they exit before their disks are unmounted.
    disks: Vec<Disk>,
    /// `None` if the clocks can't be adjusted.
    clocks: Option<WallClocks>,
}

impl Grid {
    /// Starts the nodes, with their data in a directory or on dedicated disks.
    ///
    /// # Errors
    /// Fails if the nodes do not become ready.
    pub(crate) async fn start(
        dir: &Path,
        program: &Path,
        collection: CollectionName,
        (settings, is_encrypted): (&[String], bool),
        disks: Vec<Disk>,
        clocks: Option<WallClocks>,
    ) -> anyhow::Result<Self> {
        let own = [(collection.as_str(), PARTITIONS), (BULK, 1)].into_iter().chain(COORDINATION_COLLECTIONS);
        let capture =
            |name: &str| if name == SAMPLES { format!("{{keys: {name}/**}}") } else { String::new() };
        let own = own.map(|(name, count)| {
            format!("{{name: {name}, partitions: {count}, replicas: {NODES}, capture: [{}]}}", capture(name))
        });
        let kinds = EXPIRING
            .map(|kind| format!("{{name: {kind}, partitions: 1, replicas: {NODES}, replication: {kind}}}"));
        let collections: Vec<_> = if clocks.is_some() { own.chain(kinds).collect() } else { own.collect() };
        let collections = format!("collections=[{}]", collections.join(", "));
        let setup = Setup {
            nodes: NODES,
            settings: [&[collections], settings].concat(),
            program: Some(program.to_owned()),
            dir: Some(dir.to_owned()),
            ..Setup::default()
        };
        let mut nodes = Cluster::prepare(&setup);
        // With encryption, the nodes dial each other's client ports directly.
        let planes: &[_] = if is_encrypted { &[Plane::Cluster] } else { &[Plane::Clients, Plane::Cluster] };
        let wires = Wires::between(&mut nodes, planes);
        for (node, disk) in nodes.iter_mut().zip(&disks) {
            node.set(&format!("node.data_dir={}", disk.data().display()));
        }
        if let Some(clocks) = &clocks {
            (0..NODES).for_each(|node| nodes[node].set_environment(clocks.environment(node)));
        }
        let login = if is_encrypted { nodes.encrypt("tls") } else { Login::default() };
        let connection = Connection::new(&nodes.endpoints(), &login, 0);
        let mut grid = Grid {
            nodes,
            wires,
            login,
            frozen: [false; NODES],
            connection,
            collection,
            program: program.to_owned(),
            disks,
            clocks,
        };
        grid.heal();
        let start = Instant::now();
        while !grid.unready().is_empty() || grid.leaders().await.contains(&None) {
            if let Some((node, end)) = grid.ended().first() {
                bail!("odgm-{node} exited ({end}):\n{}", grid.log(*node));
            }
            if start.elapsed() > BOOTSTRAP {
                bail!("the nodes are not ready: {}", grid.reasons());
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(grid)
    }

    pub(crate) fn count(&self) -> usize {
        NODES
    }

    /// Returns the client endpoint of each node.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.nodes.endpoints()
    }

    /// Returns the zenoh ports of a node, and those of its wires.
    pub(crate) fn ports(&self, node: usize) -> Vec<u16> {
        let own = [self.nodes[node].clients.number(), self.nodes[node].cluster.number()];
        self.wires.ports_of(node).chain(own).collect()
    }

    /// Writes the value [`BULK`].
    pub(crate) async fn store_bulk(&mut self, bytes: usize) -> anyhow::Result<()> {
        let client = self.connection.client().await.context("no node accepts a session")?;
        client.put(&CollectionName::parse(BULK)?, &key(BULK), Put::value(vec![b'x'; bytes]), None).await?;
        Ok(())
    }

    /// Starts stopped nodes, thaws frozen nodes and restores the links.
    pub(crate) fn heal(&mut self) {
        self.wires.restore();
        for node in 0..NODES {
            self.restart(node);
            self.thaw(node);
        }
    }

    /// Starts a node unless it is already running.
    pub(crate) fn restart(&mut self, node: usize) {
        if !self.nodes[node].is_started() {
            self.nodes[node].launch();
        }
    }

    /// Sets the clock of a node `ahead` seconds ahead.
    pub(crate) fn set_clock(&self, node: usize, ahead: i64) {
        if let Some(clocks) = &self.clocks {
            clocks.set(node, ahead).expect("the run directory is writable");
        }
    }

    /// Adds a setting to a node, effective from its next start.
    pub(crate) fn set(&mut self, node: usize, setting: &str) {
        self.nodes[node].set(setting);
    }

    /// Freezes a node until [`Grid::resume`] and returns the start of the suspension.
    pub(crate) fn suspend(&mut self, node: usize) -> Instant {
        self.freeze(node);
        Instant::now()
    }

    /// Thaws a node whose monotonic clock has not counted the time since it was suspended.
    pub(crate) fn resume(&mut self, node: usize, suspended: Instant) {
        if let Some(clocks) = &self.clocks {
            clocks.lose(node, suspended.elapsed()).expect("the run directory is writable");
        }
        self.thaw(node);
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.frozen[node] = false;
        if self.nodes[node].is_started() {
            self.nodes[node].kill();
        }
    }

    pub(crate) fn kill_all(&mut self) {
        self.frozen = [false; NODES];
        self.nodes.kill_all();
    }

    pub(crate) fn freeze(&mut self, node: usize) {
        if self.nodes[node].is_started() {
            self.nodes[node].freeze();
            self.frozen[node] = true;
        }
    }

    pub(crate) fn thaw(&mut self, node: usize) {
        if std::mem::take(&mut self.frozen[node]) {
            self.nodes[node].thaw();
        }
    }

    /// Sends SIGTERM. Returns a description of the exit if it was not clean.
    pub(crate) async fn terminate(&mut self, node: usize) -> Option<String> {
        self.nodes[node].signal_stop();
        let start = Instant::now();
        loop {
            match self.nodes[node].ended() {
                Some(status) if status.success() => return None,
                Some(status) => return Some(status.to_string()),
                None if start.elapsed() > STOPPING => {
                    self.kill(node);
                    return Some(format!("no exit within {STOPPING:?}"));
                }
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Returns the nodes that have exited on their own since they were started.
    pub(crate) fn ended(&mut self) -> Vec<(usize, ExitStatus)> {
        (0..NODES).filter_map(|node| Some((node, self.nodes[node].ended()?))).collect()
    }

    pub(crate) fn log(&self, node: usize) -> String {
        self.nodes[node].last_log()
    }

    /// Returns the nodes that are not ready.
    pub(crate) fn unready(&self) -> Vec<usize> {
        let ready = |node: &usize| tokio::task::block_in_place(|| self.nodes[*node].is_ready());
        (0..NODES).filter(|node| !ready(node)).collect()
    }

    /// Returns `health` from the status of each node, or null if it does not reply.
    pub(crate) fn health(&self) -> Vec<serde_json::Value> {
        let status =
            |node: usize| tokio::task::block_in_place(|| self.nodes[node].status()).unwrap_or_default();
        (0..NODES).map(|node| status(node)["health"].clone()).collect()
    }

    /// Returns the reasons why nodes are not ready.
    pub(crate) fn reasons(&self) -> String {
        let reasons = |node: usize| {
            let status = tokio::task::block_in_place(|| self.nodes[node].status()).unwrap_or_default();
            format!("odgm-{node}: {}", status["reasons"])
        };
        (0..NODES).map(reasons).collect::<Vec<_>>().join("; ")
    }

    /// Returns the serving node of each partition as reported by the cluster, or an empty list if it does not
    /// reply.
    pub(crate) async fn leaders(&mut self) -> Vec<Option<usize>> {
        let outcome = match self.connection.client().await {
            Some(client) => client.meta(&self.collection).await.ok(),
            None => None,
        };
        let Some(meta) = outcome else { return Vec::new() };
        let number = |name: &String| name.strip_prefix("odgm-")?.parse().ok();
        meta.shards.iter().map(|shard| shard.serving.as_ref().and_then(number)).collect()
    }

    /// Returns a client, or `None` if no node accepts a connection.
    pub(crate) async fn client(&mut self) -> Option<&GridClient> {
        self.connection.client().await
    }

    /// Makes the nodes replicate a large put that is ultimately rejected, so that it appears in no history.
    pub(crate) async fn burden(&mut self, bytes: usize) {
        let Some(client) = self.connection.client().await else { return };
        let put = Put { condition: PutCondition::Revision(u64::MAX), ..Put::value(vec![b'x'; bytes]) };
        drop(client.put(&self.collection, &key(&format!("large-{bytes}")), put, None).await);
    }

    /// Has a partition's leader transfer its leadership.
    pub(crate) async fn transfer(&mut self, partition: u32) -> Result<(), String> {
        let path = format!("shards/{}/{partition}", self.collection);
        self.administer(&path, "transfer", None).await
    }

    /// Replaces a member with the empty node of the same name.
    ///
    /// # Errors
    /// Returns the error from the cluster, for example that no empty node has been seen yet.
    pub(crate) async fn replace(&mut self, node: usize) -> Result<(), String> {
        self.administer(&format!("nodes/odgm-{node}"), "replace", None).await
    }

    /// Sets the number of replicas of each partition.
    pub(crate) async fn resize(&mut self, replicas: usize) -> Result<(), String> {
        let path = format!("collections/{}", self.collection);
        self.administer(&path, "update", Some(format!("{{replicas: {replicas}}}"))).await
    }

    /// Writes a 1 MiB value to a dedicated filler collection.
    ///
    /// # Errors
    /// Returns the error code of the refusal, or `None` if there was no reply.
    pub(crate) async fn put_filler(&mut self, number: u32) -> Result<(), Option<Code>> {
        let mut value = vec![0; 1 << 20];
        rand::rng().fill_bytes(&mut value);
        let (name, key) = filler(number);
        let Some(client) = self.connection.client().await else { return Err(None) };
        match client.put(&name, &key, Put::value(value), None).await {
            Ok(_) => Ok(()),
            Err(error) => {
                let code = error.code();
                // The first write creates the collection.
                if code.is_none() || code == Some(Code::NoCollection) {
                    let body = "{partitions: 1, replicas: 3}".to_owned();
                    let _ = self.administer(&format!("collections/{name}"), "create", Some(body)).await;
                }
                Err(code)
            }
        }
    }

    /// Deletes a filler value.
    ///
    /// # Errors
    /// As [`Grid::put_filler`].
    pub(crate) async fn delete_filler(&mut self, number: u32) -> Result<(), Option<Code>> {
        let (name, key) = filler(number);
        let Some(client) = self.connection.client().await else { return Err(None) };
        match client.delete(&name, &key, None, None).await.map_err(|error| error.code()) {
            Ok(_) | Err(Some(Code::NotFound)) => Ok(()),
            Err(code) => Err(code),
        }
    }

    async fn administer(&mut self, path: &str, op: &str, body: Option<String>) -> Result<(), String> {
        let outcome = match self.connection.client().await {
            Some(client) => client.admin(path, Some(op), &[], body.map(Into::into)).await,
            None => return Err("no node accepts connections".to_owned()),
        };
        outcome.map(drop).map_err(|error| error.to_string())
    }

    /// The directory of this run.
    pub(crate) fn dir(&self) -> &Path {
        self.nodes.dir()
    }

    /// Returns the data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.disks.get(node).map_or_else(|| self.nodes[node].data_dir().to_owned(), Disk::data)
    }

    /// Deletes the data of a stopped node.
    pub(crate) fn empty(&self, node: usize) -> std::io::Result<()> {
        std::fs::remove_dir_all(self.data(node))
    }

    /// Runs `odgm doctor --repair` on the data of a stopped node. Returns its exit code and standard error.
    pub(crate) fn doctor(&self, node: usize) -> (Option<i32>, String) {
        let mut command = Command::new(&self.program);
        match command.args(["doctor", "--repair", "--data"]).arg(self.data(node)).output() {
            Ok(output) => (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => (None, error.to_string()),
        }
    }

    /// The disk of a node.
    ///
    /// # Errors
    /// Fails if the node has no dedicated disk.
    pub(crate) fn disk(&mut self, node: usize) -> anyhow::Result<&mut Disk> {
        self.disks.get_mut(node).context("the node has no dedicated disk")
    }

    /// Stops all nodes gracefully.
    pub(crate) async fn stop(&mut self) {
        self.heal();
        self.connection.close().await;
        for node in 0..NODES {
            // The next run starts from scratch, so the exit status is ignored.
            let _ = self.terminate(node).await;
        }
    }
}

/// Returns the collection and key of a filler object, which only takes up space.
fn filler(number: u32) -> (CollectionName, ObjectKey) {
    let name = CollectionName::parse("filler").expect("letters");
    (name, key(&format!("f{number}")))
}
