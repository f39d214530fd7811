//! The targets of the load: the cluster and the echo servers, each with the same number of sessions.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_client::{ClientOptions, Consistency, GridClient, Put};
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, partition_of};
use odgm_transport::Session;
use odgm_transport::login::Login;
use odgm_transport::options::SessionOptions;
use odgm_transport::zenoh::ZenohSession;
use tokio::task::JoinSet;

use super::cluster::Cluster;
use super::echo;
use crate::error::Error;

/// Startup timeout of the benchmark's own nodes.
const START: Duration = Duration::from_secs(180);

/// The kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    /// A query that is answered with its own payload.
    Echo,
    /// An acknowledged put.
    Put,
    /// A linearizable get.
    Get,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Operation::Echo => "echo",
            Operation::Put => "put",
            Operation::Get => "get",
        }
    }
}

/// The size of the workload and its number of sessions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) sessions: usize,
    /// Number of objects that are written and read.
    pub(super) objects: usize,
    /// Size of a value in bytes.
    pub(super) size: usize,
}

/// The sessions and the data sent over them.
pub(super) struct Target {
    shared: Arc<Shared>,
    sessions: Vec<Arc<ZenohSession>>,
}

pub(super) struct Shared {
    grid: Vec<GridClient>,
    /// Plain zenoh sessions, like those of any client.
    echo: Vec<Arc<ZenohSession>>,
    echo_servers: usize,
    collection: CollectionName,
    keys: Vec<ObjectKey>,
    value: Bytes,
}

impl Target {
    /// Connects to the benchmark's own nodes, which require no authentication.
    pub(super) async fn connect(
        root: &str,
        shape: Shape,
        nodes: &[String],
        echo_servers: &[String],
        collection: &str,
    ) -> Result<Self, Error> {
        Self::log_in(root, &Login::default(), shape, nodes, echo_servers, collection).await
    }

    pub(super) async fn log_in(
        root: &str,
        login: &Login,
        shape: Shape,
        nodes: &[String],
        echo_servers: &[String],
        collection: &str,
    ) -> Result<Self, Error> {
        let usage = |error: odgm_shard_protocol::object::id::NameError| Error::Usage(error.to_string());
        let collection = CollectionName::parse(collection).map_err(usage)?;
        let keys: Result<Vec<_>, _> = (0..shape.objects)
            .map(|n| ObjectId::parse(&format!("object-{n}")).map(|object| ObjectKey { object, entry: None }))
            .collect();
        let client = ClientOptions { deadline: Duration::from_secs(30), ..ClientOptions::under(root)? };
        let (mut sessions, mut grid, mut echo) = (Vec::new(), Vec::new(), Vec::<Arc<ZenohSession>>::new());
        for n in 0..shape.sessions {
            let session = open_as(nodes, n, login).await?;
            grid.push(GridClient::new(session.clone(), client.clone()));
            sessions.push(session);
            if !echo_servers.is_empty() {
                let session = open(echo_servers, n).await?;
                echo.push(session.clone());
                sessions.push(session);
            }
        }
        let shared = Shared {
            grid,
            echo,
            echo_servers: echo_servers.len(),
            collection,
            keys: keys.map_err(usage)?,
            value: Bytes::from(vec![b'v'; shape.size]),
        };
        Ok(Target { shared: Arc::new(shared), sessions })
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    /// Returns a session to the cluster.
    pub(super) fn session(&self, n: usize) -> Arc<dyn Session> {
        self.shared.grid[n % self.shared.grid.len()].session().clone()
    }

    /// Returns the first client.
    pub(super) fn client(&self) -> &GridClient {
        &self.shared.grid[0]
    }

    /// The collection that is written and read.
    pub(super) fn collection(&self) -> &CollectionName {
        &self.shared.collection
    }

    /// The objects that are written and read.
    pub(super) fn keys(&self) -> &[ObjectKey] {
        &self.shared.keys
    }

    /// The value of every object, which is text.
    pub(super) fn value(&self) -> &[u8] {
        &self.shared.value
    }

    /// Waits until every partition has a server.
    async fn await_served(&self, nodes: &Cluster) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + START;
        let client = self.client();
        loop {
            nodes.check()?;
            let asked =
                tokio::time::timeout(Duration::from_secs(1), client.meta(&self.shared.collection)).await;
            if let Ok(Ok(meta)) = asked
                && meta.shards.iter().all(|shard| shard.serving.is_some())
            {
                return Ok(());
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Error::Failed(format!(
                    "the nodes did not start serving within {START:?}{}",
                    nodes.logs()
                )));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the index of the benchmark node that serves the first partition.
    pub(super) async fn serving(&self) -> Result<usize, Error> {
        let meta = self.client().meta(&self.shared.collection).await?;
        let serving = meta.shards.first().and_then(|shard| shard.serving.as_deref());
        let number = serving.and_then(|name| name.strip_prefix("bench-")?.parse().ok());
        number.ok_or_else(|| Error::Failed(format!("serving node {serving:?} is not a benchmark node")))
    }

    /// Pins the current leaders. After startup, leadership would otherwise move to the replicas listed first
    /// in the records, in the middle of the measurements.
    async fn settle(&self) -> Result<(), Error> {
        let meta = self.client().meta(&self.shared.collection).await?;
        for shard in &meta.shards {
            let path = format!("shards/{}/{}", self.shared.collection, shard.partition);
            let to = shard.serving.as_deref().unwrap_or_default();
            // Earlier versions don't need this and reject it.
            let _ = self.client().admin(&path, Some("transfer"), &[("to", to)], None).await;
        }
        Ok(())
    }

    /// Writes every object once.
    pub(super) async fn fill(&self, clients: usize) -> Result<(), Error> {
        let mut writers = JoinSet::new();
        for client in 0..clients {
            let shared = self.shared.clone();
            writers.spawn(async move {
                for n in (client..shared.keys.len()).step_by(clients) {
                    shared.put(client, &shared.keys[n]).await?;
                }
                Ok::<_, String>(())
            });
        }
        while let Some(written) = writers.join_next().await {
            written
                .map_err(|error| error.to_string())
                .and_then(|written| written)
                .map_err(|error| Error::Failed(format!("failed to fill the collection: {error}")))?;
        }
        Ok(())
    }

    pub(super) async fn close(self) {
        for session in self.sessions {
            let closing = tokio::task::spawn_blocking(move || session.close());
            // The process exits soon, which drops any session that has not closed.
            let _ = tokio::time::timeout(Duration::from_secs(1), closing).await;
        }
    }
}

impl Shared {
    /// Sends one request for a client. Each client visits the keys in its own order.
    pub(super) async fn ask(&self, operation: Operation, client: usize, turn: u64) -> Result<(), String> {
        let key = &self.keys[pick(client as u64, turn, self.keys.len())];
        match operation {
            Operation::Put => self.put(client, key).await,
            Operation::Get => {
                let grid = &self.grid[client % self.grid.len()];
                let found = grid.get(&self.collection, key, Consistency::Linearizable).await;
                let found = found.map_err(|error| error.to_string())?;
                if found.value.len() == self.value.len() {
                    Ok(())
                } else {
                    Err("unexpected value size".into())
                }
            }
            Operation::Echo => self.echo(client, key).await,
        }
    }

    async fn put(&self, client: usize, key: &ObjectKey) -> Result<(), String> {
        let grid = &self.grid[client % self.grid.len()];
        let put = Put::value(self.value.clone());
        grid.put(&self.collection, key, put, None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn echo(&self, client: usize, key: &ObjectKey) -> Result<(), String> {
        let server = partition_of(&key.object, self.echo_servers as u32).0 as usize;
        let key = format!("{}/{}", echo::key(server), key.object);
        let replies = self.echo[client % self.echo.len()].zenoh().get(key).payload(self.value.clone());
        let replies = replies.timeout(Duration::from_secs(10)).await.map_err(|error| error.to_string())?;
        let reply = replies.recv_async().await.map_err(|error| error.to_string())?;
        match reply.result() {
            Ok(sample) if *sample.payload().to_bytes() == *self.value => Ok(()),
            other => Err(format!("unexpected echo reply: {other:?}")),
        }
    }
}

/// Picks a pseudorandom key index for a client's turn, identical in every run.
fn pick(client: u64, turn: u64, keys: usize) -> usize {
    let mut x = (client << 40) ^ turn.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((x ^ (x >> 31)) % keys.max(1) as u64) as usize
}

/// Waits until the nodes serve a collection and returns their endpoints, starting with the node that serves
/// its first partition. The cost of a request depends on the node that receives it, so every run connects its
/// clients the same way.
pub(super) async fn served(root: &str, nodes: &Cluster, collection: &str) -> Result<Vec<String>, Error> {
    let mut endpoints = nodes.endpoints();
    let shape = Shape { sessions: 1, objects: 1, size: 1 };
    let first = Target::connect(root, shape, &endpoints, &[], collection).await?;
    first.await_served(nodes).await?;
    // A client that connects earlier would end up on the node that started first.
    nodes.await_listening().await?;
    first.settle().await?;
    endpoints.rotate_left(first.serving().await?);
    first.close().await;
    Ok(endpoints)
}

/// Opens a session that prefers the n-th endpoint and may fall back to the others.
pub(super) async fn open(endpoints: &[String], n: usize) -> Result<Arc<ZenohSession>, Error> {
    open_as(endpoints, n, &Login::default()).await
}

async fn open_as(endpoints: &[String], n: usize, login: &Login) -> Result<Arc<ZenohSession>, Error> {
    let mut endpoints = endpoints.to_vec();
    let first = n % endpoints.len().max(1);
    endpoints.rotate_left(first);
    let options =
        SessionOptions { connect_timeout: Some(START), ..SessionOptions::client(endpoints).login(login) };
    options.validate().map_err(|error| Error::Usage(error.to_string()))?;
    ZenohSession::open(&options, &format!("bench-{n}")).await.map_err(Error::Unreachable)
}
