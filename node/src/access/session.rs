//! The client session of a node with access control.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use odgm_transport::link::PeerId;
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, QueryHandler, Replies, Sample,
    SampleHandler,
};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Result, Session, endpoint};
use serde_json::json;
use tokio::sync::watch;

use super::Access;
use crate::config::NodeConfig;

/// A session composed of two sessions.
///
/// This node's clients and the other nodes connect to `clients`, which requires a login and enforces the
/// rules. This node uses `others` to log in to the other nodes, so that it can also serve their clients.
#[derive(Debug)]
pub(crate) struct GuardedSession {
    clients: Arc<dyn Session>,
    others: Option<Arc<ZenohSession>>,
}

/// One declaration made on both sessions.
#[derive(Debug)]
struct Declared {
    _everywhere: Vec<Box<dyn Declaration>>,
}

impl Declaration for Declared {}

#[derive(Debug)]
struct Publishers(Vec<Box<dyn Publisher>>);

impl Publisher for Publishers {
    fn put(&self, payload: Bytes) -> Result<()> {
        self.0.iter().try_for_each(|publisher| publisher.put(payload.clone()))
    }

    fn has_subscribers(&self) -> bool {
        self.0.iter().any(|publisher| publisher.has_subscribers())
    }
}

impl GuardedSession {
    /// Opens the session to the other nodes alongside `clients`. `nodes` is the session between the nodes.
    pub(crate) async fn open(
        access: &Access,
        config: &NodeConfig,
        nodes: &ZenohSession,
        clients: Arc<dyn Session>,
    ) -> anyhow::Result<Arc<Self>> {
        let is_one_of_many = !config.zenoh.connect.is_empty();
        let Some(own) = access.identities.first().filter(|_| is_one_of_many) else {
            return Ok(Arc::new(GuardedSession { clients, others: None }));
        };
        let mut options = config.client_session();
        options.identities.clone_from(&access.identities);
        let listen = std::mem::take(&mut options.listen);
        options.connect.retain(|to| !endpoint::is_own(&listen, to));
        options.set("scouting/gossip/autoconnect", super::connect_to_nobody());
        options.set("id", nodes.dialer_id().into());
        let login = json!({"user": own.user(), "password": own.password()});
        options.set("transport/auth/usrpwd", login);
        let others = ZenohSession::open(&options, "others")
            .await
            .context("failed to open the session to other nodes")?;
        anyhow::ensure!(
            others.locators().is_empty(),
            "the session to other nodes must not listen because it has no access rules"
        );
        nodes.lead(&others);
        Ok(Arc::new(GuardedSession { clients, others: Some(others) }))
    }

    /// Connects to the nodes that appear on the session between the nodes, if `zenoh.connect` has a pattern
    /// for them. Nodes with lower numbers are dialed from startup.
    pub(crate) async fn dial_new_nodes(
        self: Arc<Self>,
        config: NodeConfig,
        mut present: watch::Receiver<BTreeMap<PeerId, String>>,
    ) {
        let Some(others) = &self.others else { return };
        let mut dialed = BTreeSet::new();
        loop {
            let names: Vec<String> = present.borrow_and_update().values().cloned().collect();
            for endpoint in names.iter().flat_map(|name| config.later_nodes(name)) {
                if dialed.insert(endpoint.clone()) {
                    others.dial(endpoint).await;
                }
            }
            if present.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the session with which this node logs in to the other nodes.
    pub(crate) fn dialer(&self) -> Option<Arc<dyn Session>> {
        self.others.clone().map(|others| others as Arc<dyn Session>)
    }

    fn all(&self) -> impl Iterator<Item = &dyn Session> {
        let others = self.others.iter().map(|others| &**others as &dyn Session);
        others.chain([&*self.clients])
    }

    fn everywhere(
        &self,
        declare: impl Fn(&dyn Session) -> Result<Box<dyn Declaration>>,
    ) -> Result<Box<dyn Declaration>> {
        let everywhere = self.all().map(declare).collect::<Result<Vec<_>>>()?;
        Ok(Box::new(Declared { _everywhere: everywhere }))
    }
}

impl Session for GuardedSession {
    fn call(&self, call: Call) -> Result<Replies> {
        self.clients.call(call)
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        self.everywhere(|session| session.serve(key, complete, handler.clone()))
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        if let Some(others) = &self.others {
            others.publish(sample.clone(), priority, congestion)?;
        }
        self.clients.publish(sample, priority, congestion)
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        let publishers = self.all().map(|session| session.publisher(key, priority, congestion));
        Ok(Box::new(Publishers(publishers.collect::<Result<_>>()?)))
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        self.everywhere(|session| session.subscribe(key, handler.clone()))
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        self.everywhere(|session| session.announce(key))
    }

    /// Watches the liveliness that this node's clients see.
    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        self.clients.watch(key, handler)
    }

    fn close(&self) -> Result<()> {
        let closed: Vec<Result<()>> = self.all().map(|session| session.close()).collect();
        closed.into_iter().collect()
    }
}
