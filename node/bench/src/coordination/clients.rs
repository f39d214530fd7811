//! The clients of one collection, and a closed loop of any request.

use std::time::{Duration, Instant};

use odgm_shard_client::{self as client, ClientOptions, Collection, GridClient};
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::load::Measured;
use crate::report::Row;
use crate::target::{self, Shape, Target};

/// Maximum number of sessions that the clients share.
const SESSIONS: usize = 8;

/// Sessions that are spread over the nodes.
pub(super) struct Clients {
    target: Target,
    collections: Vec<Collection<'static>>,
    count: usize,
}

/// One request of a client.
pub(super) struct Turn {
    pub(super) collection: Collection<'static>,
    /// Different for every request of a loop. The numbers of all clients together have few gaps.
    pub(super) number: usize,
}

/// The result of a turn.
pub(super) enum Took {
    /// The entire turn is measured.
    All,
    /// Only this part of the turn is measured.
    Part(Duration),
    /// The turn is not measured.
    Nothing,
    /// The client has no more work.
    End,
}

impl Clients {
    pub(super) async fn connect(
        root: &str,
        nodes: &Cluster,
        name: &str,
        count: usize,
    ) -> Result<Self, Error> {
        let endpoints = target::served(root, nodes, name).await?;
        let shape = Shape { sessions: SESSIONS.min(count), objects: 0, size: 0 };
        let target = Target::connect(root, shape, &endpoints, &[], name).await?;
        let options = ClientOptions { deadline: Duration::from_secs(30), ..ClientOptions::under(root)? };
        let collection = |n| GridClient::new(target.session(n), options.clone()).collection(name);
        let collections = (0..shape.sessions).map(collection).collect::<client::Result<_>>()?;
        Ok(Clients { target, collections, count })
    }

    /// Runs all clients. Each takes turns until `duration` has passed, or its work ends, or a request fails.
    pub(super) async fn run<F>(
        &self,
        duration: Duration,
        request: impl Fn(Turn) -> F + Clone + Send + 'static,
    ) -> Measured
    where
        F: Future<Output = client::Result<Took>> + Send,
    {
        let (start, count, mut clients) = (Instant::now(), self.count, JoinSet::new());
        for client in 0..count {
            let (collection, request) = (self.collection(client).clone(), request.clone());
            clients.spawn(async move {
                let mut measured = Measured::default();
                for number in (client..).step_by(count) {
                    let (begun, turn) =
                        (Instant::now(), request(Turn { collection: collection.clone(), number }));
                    match turn.await {
                        Ok(Took::All) => measured.record(begun.elapsed()),
                        Ok(Took::Part(part)) => measured.record(part),
                        Ok(Took::Nothing) => {}
                        Ok(Took::End) => break,
                        Err(error) => measured.fail(error.to_string()),
                    }
                    if start.elapsed() >= duration || measured.errors > 0 {
                        break;
                    }
                }
                measured
            });
        }
        let mut all = Measured::default();
        while let Some(client) = clients.join_next().await {
            match client {
                Ok(measured) => all.beside(measured),
                Err(error) => all.fail(error.to_string()),
            }
        }
        all.took(start.elapsed());
        all
    }

    /// Returns the collection as a client sees it.
    pub(super) fn collection(&self, client: usize) -> &Collection<'static> {
        &self.collections[client % self.collections.len()]
    }

    pub(super) async fn close(self) {
        self.target.close().await;
    }
}

/// Returns the row of a rate.
pub(super) fn rate(name: String, measured: &Measured) -> Row {
    Row::new(name, measured.rate(), "op/s").latencies(measured).errors(measured)
}
