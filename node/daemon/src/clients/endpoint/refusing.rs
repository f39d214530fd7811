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
        let mut rules = json!({
            "enabled": true,
            "default_permission": "allow",
            "rules": [],
            "subjects": [{"id": "all"}],
            "policies": [{"rules": [], "subjects": ["all"]}],
        });
        deny_forwarding(&mut rules, root);
        options.set("access_control", rules);
        RefusingSession::on(ZenohSession::open(&options, "refusing").await?, root, reason)
    }

    /// The rules of the session must [deny forwarding](deny_forwarding).
    pub(super) fn on(session: Arc<dyn Session>, root: &str, reason: &str) -> Result<Self> {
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

/// Extends zenoh's `access_control`, so that client requests are not forwarded to other nodes, which may still connect to
/// this one. Each policy gets the rule, because zenoh allows what any subject of a connection is allowed.
pub(crate) fn deny_forwarding(access_control: &mut serde_json::Value, root: &str) {
    let keys: Vec<String> = CLIENT_KEYS.iter().map(|asked| format!("{root}/{asked}")).collect();
    let rule = json!({
        "id": "apart",
        "permission": "deny",
        "flows": ["egress"],
        "messages": ["put", "delete", "query", "declare_subscriber", "declare_queryable"],
        "key_exprs": keys,
    });
    access_control["rules"].as_array_mut().into_iter().for_each(|rules| rules.push(rule.clone()));
    for policy in access_control["policies"].as_array_mut().into_iter().flatten() {
        policy["rules"].as_array_mut().into_iter().for_each(|rules| rules.push("apart".into()));
    }
}

/// Answers a client's query with a refusal.
pub(crate) fn refuse(query: Query, refusal: Refusal) {
    let reply = refusal.reply_to(&query.parameters, Uuid::new_v4);
    query.respond(reply);
}
