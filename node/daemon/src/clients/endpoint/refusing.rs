//! The session of a node that has left the client network. It refuses every request with the reason, and passes
//! none on. In `router` mode, it goes on routing the keys of other applications, such as ROS.

use std::sync::Arc;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_transport::options::{Mode, SessionOptions};
use odgm_transport::session::{Declaration, Query, QueryHandler};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{Error, KeyExpr, Result, Session};
use serde_json::json;
use uuid::Uuid;

/// All keys that clients use under the root. `**` does not match segments that begin with `@`.
const CLIENT_KEYS: [&str; 7] = ["**", "@cmd/**", "@near/**", "@ev/**", "@meta/**", "@admin/**", "@fleet/**"];

#[derive(Debug)]
pub(super) struct RefusingSession {
    _declared: Vec<Box<dyn Declaration>>,
    session: Arc<dyn Session>,
}

impl RefusingSession {
    pub(super) async fn open(mut options: SessionOptions, root: &str, reason: &str) -> Result<Self> {
        if options.mode != Mode::Router {
            options.connect.clear();
            options.set("scouting", json!({"multicast": {"enabled": false}, "gossip": {"enabled": false}}));
        }
        options.set("access_control", deny_forwarding(root));
        let session = ZenohSession::open(&options, "refusing").await?;
        let mut declared = Vec::new();
        for pattern in CLIENT_KEYS {
            let key = format!("{root}/{pattern}");
            let key = KeyExpr::try_from(key.clone())
                .map_err(|error| Error::InvalidKey { key, reason: error.to_string() })?;
            let reason = reason.to_owned();
            let refusing: QueryHandler =
                Arc::new(move |query| refuse(query, Refusal::new(Code::Forbidden, reason.clone())));
            declared.push(session.serve(&key, false, refusing)?);
        }
        Ok(RefusingSession { _declared: declared, session })
    }

    pub(super) fn close(self) -> Result<()> {
        self.session.close()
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

/// Answers a client's query with a refusal.
pub(crate) fn refuse(query: Query, refusal: Refusal) {
    let reply = refusal.reply_to(&query.parameters, Uuid::new_v4);
    query.respond(reply);
}
