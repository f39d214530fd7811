//! The queries that test a node. They change nothing, and need no permission beyond that of the request.

use std::sync::Arc;

use odgm_shard_protocol::protocol::reply::{Answer, decode};
use odgm_transport::session::{Call, Priority, Replies};
use odgm_transport::{KeyExpr, Session};

use super::dial::Connection;
use crate::failover::{CHECK_TIMEOUT, is_served};

/// No collection has this incarnation. A replica compares it after checking that it serves, and before any work.
const NO_INCARNATION: &str = "incarnation=00000000000000000000000000000000";

/// Returns what all keys with the same server have in common: the plane, the collection and the partition.
pub(super) fn subject<'a>(root: &str, key: &'a str) -> &'a str {
    let path = key.get(root.len() + 1..).unwrap_or_default();
    let chunks = if path.starts_with('@') { 3 } else { 2 };
    path.match_indices('/').nth(chunks - 1).map_or(path, |(end, _)| &path[..end])
}

/// Returns the probe for a request on `key`.
pub(super) fn for_key(root: &str, key: &KeyExpr<'static>) -> Call {
    let path = Vec::from_iter(key.as_str().get(root.len() + 1..).unwrap_or_default().split('/'));
    let (parameters, payload) = match path.as_slice() {
        ["@meta", ..] => (String::new(), None),
        // Only the server declares these keys, and it refuses an unknown parameter.
        ["@admin", ..] => ("probe=1".to_owned(), None),
        ["@cmd", _, _] => (format!("op=txn;{NO_INCARNATION}"), Some("{}".into())),
        ["@cmd", ..] => (format!("op=touch;ttl=1s;if_revision={};{NO_INCARNATION}", u64::MAX), None),
        _ => (NO_INCARNATION.to_owned(), None),
    };
    Call { parameters, payload, priority: Priority::InteractiveHigh, ..Call::new(key.clone(), CHECK_TIMEOUT) }
}

/// Sends a probe. Returns `None` unless it is served.
pub(super) async fn served(connection: Arc<Connection>, probe: Call) -> Option<()> {
    let mut replies = send(connection, probe).await?;
    loop {
        match decode(replies.next().await?) {
            Answer::Sample(_) => return Some(()),
            Answer::Refused(refusal) if is_served(refusal.code) => return Some(()),
            _ => {}
        }
    }
}

/// Makes a round trip to the connected node, behind all other traffic. Returns `None` if the node is silent.
pub(super) async fn ping(connection: &Arc<Connection>, root: &str) -> Option<()> {
    let key = KeyExpr::try_from(format!("{root}/@ping")).ok()?;
    // With `many`, pings share a batch. zenoh needs space in this queue to close the session.
    let ping = Call { many: true, priority: Priority::Background, ..Call::new(key, CHECK_TIMEOUT) };
    // Nothing serves this key, so the node ends the query itself, also if the key is forbidden.
    let reply = send(connection.clone(), ping).await?.next().await.map(decode);
    (!matches!(reply, Some(Answer::Foreign(_))) && connection.connections() > 0).then_some(())
}

async fn send(connection: Arc<Connection>, call: Call) -> Option<Replies> {
    tokio::task::spawn_blocking(move || connection.call(call)).await.ok()?.ok()
}
