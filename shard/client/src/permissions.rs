//! The permissions of a login. A node drops a forbidden request without replying, so a client
//! fetches its roles and rejects such a request itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::protocol::{Code, Keys, Refusal};
use odgm_storage_base::unpoisoned::Unpoisoned;
use odgm_transport::session::Call;
use odgm_transport::{KeyExpr, Session, keyexpr};
use serde::{Deserialize, Serialize};

/// Timeout for fetching the roles. The node replies from memory.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The permissions of a role: the reply on `ROOT/@access/role-NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Role {
    /// The role's grants, as in the configuration.
    pub grants: Vec<serde_json::Value>,
    /// The key expressions that may be queried.
    pub query: Vec<String>,
    /// The key expressions that may be subscribed to.
    pub subscribe: Vec<String>,
}

/// The roles of a login, by name.
pub type Roles = BTreeMap<String, Role>;

/// An action on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Query,
    Subscribe,
}

/// The cached roles of a session's login.
#[derive(Debug)]
pub(super) struct Permissions {
    session: Arc<dyn Session>,
    keys: Keys,
    known: Mutex<Known>,
}

#[derive(Debug, Clone)]
enum Known {
    NotAsked,
    /// The node runs an earlier version, or was not connected.
    NotAnswered,
    Roles(Arc<Roles>),
}

impl Permissions {
    pub(super) fn new(session: Arc<dyn Session>, keys: Keys) -> Arc<Self> {
        Arc::new(Permissions { session, keys, known: Mutex::new(Known::NotAsked) })
    }

    /// Checks an action in advance and returns the refusal if it is forbidden. Queries the node on first use,
    /// and again before refusing.
    pub(super) async fn refusal(&self, action: Action, key: &KeyExpr<'_>) -> Option<Refusal> {
        if !self.session.has_login() && !self.session.is_client() {
            return None;
        }
        let known = self.known.lock().unpoisoned().clone();
        match known {
            Known::NotAnswered => None,
            Known::Roles(roles) if allows(&roles, action, key) => None,
            Known::NotAsked | Known::Roles(_) => {
                Box::pin(self.current_refusal(action, key, Duration::ZERO)).await
            }
        }
    }

    /// Checks an action against freshly fetched roles. Used after a request got no reply, because the roles
    /// may have changed. `left` is the remaining time of that request.
    pub(super) async fn current_refusal(
        &self,
        action: Action,
        key: &KeyExpr<'_>,
        left: Duration,
    ) -> Option<Refusal> {
        let (timeout, subject) = match (self.session.has_login(), self.session.is_client()) {
            (true, _) => (TIMEOUT, "this login"),
            (false, true) => ((left / 4).clamp(TIMEOUT / 4, TIMEOUT), "a client of this port"),
            (false, false) => return None,
        };
        let roles = self.fetch(timeout).await.filter(|roles| !allows(roles, action, key))?;
        let verb = if action == Action::Query { "query" } else { "subscribe to" };
        let reason = match Vec::from_iter(roles.keys().map(String::as_str)).join(", ") {
            names if names.is_empty() => "it has no role".to_owned(),
            names => format!("none of its roles ({names}) covers all of it"),
        };
        Some(Refusal::new(Code::Forbidden, format!("{subject} may not {verb} {key}: {reason}")))
    }

    /// Returns how a request on `key` may be batched, according to the cached roles: `Some(None)` on the key of its
    /// `partition`, `Some(pattern)` on that pattern within the partition, and `None` if it may not.
    pub(super) fn batch_pattern(
        &self,
        partition: impl FnOnce() -> KeyExpr<'static>,
        key: &KeyExpr<'_>,
    ) -> Option<Option<String>> {
        let Known::Roles(roles) = self.known.lock().unpoisoned().clone() else { return Some(None) };
        let partition = partition();
        if allows(&roles, Action::Query, &partition) {
            return Some(None);
        }
        // A grant of some objects has the form `{collection}/*/{pattern}`.
        let (collection, _) = partition.as_str().rsplit_once('/')?;
        roles.values().flat_map(|role| &role.query).find_map(|granted| {
            let pattern = granted.strip_prefix(collection)?.strip_prefix("/*/")?;
            keyexpr::new(granted.as_str()).ok()?.includes(key).then(|| Some(pattern.to_owned()))
        })
    }

    /// Fetches the roles from the node, whose rules pass only the replies for the login's own roles.
    pub(super) async fn fetch(&self, timeout: Duration) -> Option<Arc<Roles>> {
        let roles = self.ask(timeout).await.map(Arc::new);
        *self.known.lock().unpoisoned() = roles.clone().map_or(Known::NotAnswered, Known::Roles);
        roles
    }

    async fn ask(&self, timeout: Duration) -> Option<Roles> {
        let mut replies = self.session.call(Call::new(self.keys.roles(), timeout)).ok()?;
        let (mut roles, end) = (Roles::new(), self.keys.end_of_roles());
        while let Some(reply) = replies.next().await {
            let sample = reply.ok()?;
            if sample.key == end {
                return Some(roles);
            }
            let name = self.keys.parse_role(sample.key.as_str())?;
            roles.insert(name.to_owned(), serde_json::from_slice(&sample.payload?).ok()?);
        }
        None
    }
}

/// Applies zenoh's rule: a single key expression of a single role must include the entire key.
pub(super) fn allows(roles: &Roles, action: Action, key: &keyexpr) -> bool {
    let mut granted = roles.values().flat_map(|role| match action {
        Action::Query => &role.query,
        Action::Subscribe => &role.subscribe,
    });
    granted
        .any(|granted| odgm_transport::canonize(granted.clone()).is_ok_and(|granted| granted.includes(key)))
}
