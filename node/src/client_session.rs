//! The session that clients connect to. When this node has to leave the clients' network, it is replaced by a session
//! that is connected to no other node, and refuses every request with the reason.

use std::sync::{Arc, Mutex, OnceLock};

use odgm_shard::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, Query, QueryHandler, Replies,
    Sample, SampleHandler,
};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{Error, KeyExpr, Result, Session};
use serde_json::json;
use uuid::Uuid;

/// All keys that clients use under the root. `**` does not match segments that begin with `@`.
const CLIENT_KEYS: [&str; 6] = ["**", "@cmd/**", "@near/**", "@ev/**", "@meta/**", "@admin/**"];

/// The client session.
#[derive(Debug)]
pub(crate) struct ClientSession {
    inner: Arc<dyn Session>,
    /// The reason why the session was closed, if it was.
    closed: OnceLock<String>,
    refusing: Mutex<Option<RefusingSession>>,
}

/// A session that refuses every request.
#[derive(Debug)]
struct RefusingSession {
    _declared: Vec<Box<dyn Declaration>>,
    session: Arc<dyn Session>,
}

/// A no-op declaration on a closed session.
#[derive(Debug)]
struct ClosedDeclaration;

impl Declaration for ClosedDeclaration {}

impl Publisher for ClosedDeclaration {
    fn put(&self, _: bytes::Bytes) -> Result<()> {
        Ok(())
    }

    fn has_subscribers(&self) -> bool {
        false
    }
}

impl ClientSession {
    pub(crate) fn new(inner: Arc<dyn Session>) -> Arc<Self> {
        Arc::new(ClientSession { inner, closed: OnceLock::new(), refusing: Mutex::default() })
    }

    /// Returns the reason why clients are no longer served.
    pub(crate) fn closed(&self) -> Option<&str> {
        self.closed.get().map(String::as_str)
    }

    /// Leaves the network until the node restarts. Requests of clients that connect to this node are refused with the
    /// reason, and no request passes between this node and others.
    pub(crate) async fn leave(&self, mut options: SessionOptions, root: &str, reason: String) {
        if self.closed.set(reason.clone()).is_err() {
            return;
        }
        let inner = self.inner.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || inner.close()).await {
            tracing::warn!(%error, "failed to close the client session cleanly");
        }
        if options.listen.is_empty() {
            return;
        }
        options.connect.clear();
        let scouting = json!({"multicast": {"enabled": false}, "gossip": {"enabled": false}});
        options.config.insert("scouting".to_owned(), scouting);
        options.config.insert("access_control".to_owned(), deny_forwarding(root));
        let opened = ZenohSession::open(&options, "refusing").await;
        let refusing = opened.and_then(|session| refuse_all(session, root, &reason));
        match refusing {
            Ok(refusing) => *self.refusing.lock().unpoisoned() = Some(refusing),
            Err(error) => {
                tracing::error!(%error, "failed to open the session that reports the refusal reason to clients")
            }
        }
    }

    fn is_open(&self) -> bool {
        self.closed.get().is_none()
    }
}

/// Returns access rules that keep client requests from being forwarded to other nodes, which may still
/// connect to this one.
fn deny_forwarding(root: &str) -> serde_json::Value {
    let keys: Vec<String> = CLIENT_KEYS.iter().map(|asked| format!("{root}/{asked}")).collect();
    json!({
        "enabled": true,
        "default_permission": "allow",
        "rules": [{
            "id": "apart",
            "permission": "deny",
            "flows": ["egress"],
            "messages": ["put", "delete", "query", "declare_subscriber", "declare_queryable"],
            "key_exprs": keys,
        }],
        "subjects": [{"id": "all"}],
        "policies": [{"rules": ["apart"], "subjects": ["all"]}],
    })
}

fn refuse_all(session: Arc<ZenohSession>, root: &str, reason: &str) -> Result<RefusingSession> {
    let mut declared = Vec::new();
    for asked in CLIENT_KEYS {
        let key = format!("{root}/{asked}");
        let key = KeyExpr::try_from(key.clone())
            .map_err(|error| Error::InvalidKey { key, reason: error.to_string() })?;
        let reason = reason.to_owned();
        let refusing: QueryHandler =
            Arc::new(move |query| refuse(query, Refusal::new(Code::Forbidden, reason.clone())));
        declared.push(session.serve(&key, false, refusing)?);
    }
    Ok(RefusingSession { _declared: declared, session })
}

/// Answers a client's query with a refusal.
pub(crate) fn refuse(query: Query, refusal: Refusal) {
    let reply = refusal.reply_to(&query.parameters, Uuid::new_v4);
    query.respond(reply);
}

impl Session for ClientSession {
    fn call(&self, call: Call) -> Result<Replies> {
        match self.closed.get() {
            None => self.inner.call(call),
            Some(reason) => Err(Error::Session(reason.clone())),
        }
    }

    fn serve(
        &self,
        key: &KeyExpr<'static>,
        complete: bool,
        handler: QueryHandler,
    ) -> Result<Box<dyn Declaration>> {
        if self.is_open() {
            self.inner.serve(key, complete, handler)
        } else {
            Ok(Box::new(ClosedDeclaration))
        }
    }

    fn publish(&self, sample: Sample, priority: Priority, congestion: Congestion) -> Result<()> {
        if self.is_open() { self.inner.publish(sample, priority, congestion) } else { Ok(()) }
    }

    fn publisher(
        &self,
        key: &KeyExpr<'static>,
        priority: Priority,
        congestion: Congestion,
    ) -> Result<Box<dyn Publisher>> {
        if self.is_open() {
            self.inner.publisher(key, priority, congestion)
        } else {
            Ok(Box::new(ClosedDeclaration))
        }
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        if self.is_open() { self.inner.subscribe(key, handler) } else { Ok(Box::new(ClosedDeclaration)) }
    }

    fn announce(&self, key: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        if self.is_open() { self.inner.announce(key) } else { Ok(Box::new(ClosedDeclaration)) }
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        if self.is_open() { self.inner.watch(key, handler) } else { Ok(Box::new(ClosedDeclaration)) }
    }

    fn close(&self) -> Result<()> {
        match self.refusing.lock().unpoisoned().take() {
            Some(refusing) => refusing.session.close(),
            None if self.is_open() => self.inner.close(),
            None => Ok(()),
        }
    }
}
