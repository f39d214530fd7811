//! Has zenoh free a closed connection that used the same keys as another one.
//!
//! Upstream cause: `send_close` (zenoh, net/routing/dispatcher/face.rs) removes a connection from a key only if it has an
//! id for that key, or was its last user. Otherwise the key keeps all of the connection's state, several kilobytes, for as
//! long as anybody uses it. The relay therefore assigns ids to such keys just before zenoh sees the end.

use std::collections::BTreeSet;

use zenoh_protocol::core::ExprId;
use zenoh_protocol::network::declare::ext::{NodeIdType, QoSType};
use zenoh_protocol::network::{Declare, DeclareBody, DeclareKeyExpr};

/// Maximum number of keys. The first ones of a connection are the most likely to last.
const MAX_KEYS: usize = 256;

/// The keys that a party has declared without an id, or whose id it has given up.
#[derive(Debug, Default)]
pub(super) struct SharedKeys(BTreeSet<String>);

impl SharedKeys {
    pub(super) fn add(&mut self, key: impl FnOnce() -> Option<String>) {
        if self.0.len() < MAX_KEYS {
            self.0.extend(key().filter(|key| !key.is_empty()));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the keys, and returns their declarations. The party must send nothing afterwards.
    pub(super) fn take(&mut self, is_free: impl Fn(&ExprId) -> bool) -> Vec<Declare> {
        let declare = |(key, id): (String, ExprId)| Declare {
            interest_id: None,
            ext_qos: QoSType::DECLARE,
            ext_tstamp: None,
            ext_nodeid: NodeIdType::DEFAULT,
            body: DeclareBody::DeclareKeyExpr(DeclareKeyExpr { id, wire_expr: key.into() }),
        };
        std::mem::take(&mut self.0)
            .into_iter()
            .zip((1..=ExprId::MAX).rev().filter(is_free))
            .map(declare)
            .collect()
    }
}
