//! Parses administration requests, replies to them, and logs the changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::containment::{contain, contain_future, planted_panic};
use odgm_transport::session::{Declaration, Query, QueryHandler};
use odgm_transport::{KeyExpr, Session};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;
use tracing::field::display;
use uuid::Uuid;

use crate::clients::endpoint::refuse;
use crate::clients::yaml_limits;
use crate::config::Document;
use crate::json::json_sample;

/// A parsed request.
#[derive(Debug)]
pub(crate) struct AdminRequest {
    /// The key segments after `@admin`.
    pub(crate) path: Vec<String>,
    /// The `op` parameter.
    pub(crate) op: Option<String>,
    parameters: BTreeMap<String, String>,
    payload: Option<Bytes>,
}

/// The parameters that are allowed, besides `op` and `rid`.
const PARAMETERS: [&str; 5] = ["with", "to", "timeout", "id", "offset"];
/// Longer text is truncated in the log.
const LOGGED_CHARS: usize = 1024;

impl AdminRequest {
    /// Parses a query under `{root}/@admin/`.
    ///
    /// # Errors
    /// The refusal names the problem and the allowed values.
    pub(crate) fn parse(root: &str, query: &Query) -> Result<Self, Refusal> {
        let behind = query.key.as_str().strip_prefix(&format!("{root}/@admin/")).unwrap_or_default();
        planted_panic("decoding", behind);
        if behind.contains('*') {
            return Err(Refusal::new(Code::InvalidKey, "wildcards are not allowed in administration keys"));
        }
        let mut parameters = odgm_shard_protocol::protocol::parameters::pairs(&query.parameters)?;
        let op = parameters.remove("op");
        for name in parameters.keys() {
            if name != "rid" && !PARAMETERS.contains(&name.as_str()) {
                let message = format!(
                    "unknown parameter {name:?}; expected one of: op, rid, {}",
                    PARAMETERS.join(", ")
                );
                return Err(Refusal::unknown(message));
            }
        }
        let (bytes, limit) = (query.payload.as_ref().map_or(0, Bytes::len), yaml_limits::MAX_BYTES);
        if bytes > limit {
            let message = format!("the payload has {bytes} bytes, the limit is {limit}");
            return Err(Refusal::new(Code::TooLarge, message).with("limit", limit));
        }
        let path = behind.split('/').map(str::to_owned).collect();
        Ok(AdminRequest { path, op, parameters, payload: query.payload.clone() })
    }

    /// Returns the value of a parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    pub(crate) fn payload(&self) -> &[u8] {
        self.payload.as_deref().unwrap_or_default()
    }

    /// Returns a hash of everything except the request id and the timeout, which is identical for all retries
    /// of a request.
    pub(crate) fn fingerprint(&self) -> String {
        let parameters = self.parameters.iter().filter(|(name, _)| *name != "rid" && *name != "timeout");
        let parameters: Vec<_> = parameters.collect();
        let asked = (&self.path, &self.op, parameters, self.payload.as_deref().unwrap_or_default());
        let text = serde_json::to_vec(&asked).unwrap_or_default();
        Uuid::new_v5(&Uuid::NAMESPACE_OID, &text).simple().to_string()
    }

    /// Parses the payload as JSON or YAML. A missing name defaults to the name in the key.
    pub(crate) fn body_named<T: DeserializeOwned>(&self, name: &str) -> Result<T, Refusal> {
        let payload = self.payload.as_deref().unwrap_or_default();
        yaml_limits::check(payload)
            .map_err(|problem| Refusal::new(Code::InvalidParameter, format!("the payload {problem}")))?;
        Document::read_named(name, None, payload).map(|(body, _)| body).map_err(|error| {
            let what = if error.key.is_empty() { "the payload " } else { "" };
            Refusal::unknown(format!("{what}{error}"))
        })
    }
}

/// Returns whether an operation may change the cluster or a replica.
pub(crate) fn is_change(op: &str) -> bool {
    ![
        "list",
        "status",
        "snapshots",
        "overview",
        "slow",
        "read",
        "check",
        "losses",
        "plan",
        "robots",
        "topics",
    ]
    .contains(&op)
}

/// Answers a query with the result of `answer`. A panic in it is contained: state changes only in the tasks of
/// the shards.
pub(crate) async fn serve(
    root: &str,
    query: Query,
    answer: impl AsyncFnOnce(&AdminRequest) -> Result<Value, Refusal>,
) {
    let request = match contain(|| AdminRequest::parse(root, &query)).flatten() {
        Ok(request) => request,
        Err(refused) => return refuse(query, refused),
    };
    let outcome = contain_future(Box::pin(answer(&request))).await.flatten();
    if let Some(op) = request.op.as_deref().filter(|op| is_change(op)) {
        // zenoh does not tell who sent a query. The HTTP port logs its callers with the same `rid`.
        let shown = |text: &str| format!("{:?}", text.chars().take(LOGGED_CHARS).collect::<String>());
        let parameter = |name| request.parameter(name).map(|value| display(shown(value)));
        let description = request.payload.as_deref().filter(|payload| !payload.is_empty());
        tracing::info!(
            op = %shown(op),
            key = %shown(&request.path.join("/")),
            result = outcome.as_ref().map_or_else(|refused| refused.code.name(), |_| "OK"),
            to = parameter("to"),
            with = parameter("with"),
            rid = parameter("rid"),
            description = description.map(|payload| display(shown(&String::from_utf8_lossy(payload)))),
            "administrative change"
        );
    }
    respond(query, outcome);
}

/// Returns the refusal for an unknown `op`.
pub(crate) fn unknown_op(op: &str, allowed: &str) -> Refusal {
    Refusal::unknown(format!("unknown op={op} for this key; expected {allowed}"))
}

/// Parses a key and declares a queryable on it.
pub(crate) fn declare(
    session: &dyn Session,
    key: String,
    complete: bool,
    handler: QueryHandler,
) -> Result<Box<dyn Declaration>, String> {
    let key = KeyExpr::try_from(key).map_err(|error| error.to_string())?;
    session.serve(&key, complete, handler).map_err(|error| error.to_string())
}

/// Returns a handler that enqueues queries, and rejects them when the queue is full.
pub(crate) fn queueing(sender: mpsc::Sender<Query>) -> QueryHandler {
    Arc::new(move |query| {
        if let Err(error) = sender.try_send(query) {
            let (mpsc::error::TrySendError::Full(query) | mpsc::error::TrySendError::Closed(query)) = error;
            refuse(query, Refusal::new(Code::Busy, "too many administration requests"));
        }
    })
}

/// Replies with JSON, on the key of the query.
pub(crate) fn respond(query: Query, outcome: Result<Value, Refusal>) {
    match outcome.map(|value| json_sample(query.key.clone(), &value)) {
        Ok(sample) => query.respond(Ok(sample)),
        Err(refusal) => refuse(query, refusal),
    }
}
