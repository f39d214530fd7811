//! Has zenoh free a closed connection that used the same keys as another one.
//!
//! Upstream cause: `send_close` (zenoh, net/routing/dispatcher/face.rs) removes a connection from a key only if it has an
//! id for that key, or was its last user. Otherwise the key keeps all of the connection's state, several kilobytes, for as
//! long as anybody uses it. The relay therefore records such keys, and they get ids when zenoh reports the link lost.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, Weak};

use zenoh_protocol::core::{ExprId, ZenohIdProto};
use zenoh_protocol::network::declare::ext::{NodeIdType, QoSType};
use zenoh_protocol::network::{Declare, DeclareBody, DeclareKeyExpr, NetworkBody, NetworkMessage};

use crate::unpoisoned::Unpoisoned;

/// Maximum number of current declarations. Assigning their ids delays the removal of the routes.
const MAX_DECLARED: usize = 4_096;
/// Maximum number of withdrawn keys. The first ones of a connection are the most likely to last.
const MAX_WITHDRAWN: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Entity {
    Subscriber(u32),
    Queryable(u32),
    Token(u32),
}

/// The keys that a party has declared without an id, or whose id it has given up.
#[derive(Debug, Default)]
pub(crate) struct SharedKeys {
    declared: HashMap<Entity, String>,
    withdrawn: BTreeSet<String>,
    /// The ids that the party uses.
    ids: HashSet<ExprId>,
}

impl SharedKeys {
    /// Records a message of the party. `key` is the one that it leaves in use without an id.
    pub(super) fn record(&mut self, message: &DeclareBody, key: Option<String>) {
        let key = key.filter(|key| !key.is_empty());
        match message {
            DeclareBody::DeclareKeyExpr(it) => drop(self.ids.insert(it.id)),
            DeclareBody::UndeclareKeyExpr(it) => {
                self.ids.remove(&it.id);
                self.withdraw(key);
            }
            DeclareBody::DeclareSubscriber(it) => self.declare(Entity::Subscriber(it.id), key),
            DeclareBody::DeclareQueryable(it) => self.declare(Entity::Queryable(it.id), key),
            DeclareBody::DeclareToken(it) => self.declare(Entity::Token(it.id), key),
            DeclareBody::UndeclareSubscriber(it) => self.undeclare(Entity::Subscriber(it.id)),
            DeclareBody::UndeclareQueryable(it) => self.undeclare(Entity::Queryable(it.id)),
            DeclareBody::UndeclareToken(it) => self.undeclare(Entity::Token(it.id)),
            DeclareBody::DeclareFinal(_) => {}
        }
    }

    fn declare(&mut self, entity: Entity, key: Option<String>) {
        if self.declared.len() < MAX_DECLARED {
            self.declared.extend(key.map(|key| (entity, key)));
        }
    }

    fn undeclare(&mut self, entity: Entity) {
        let key = self.declared.remove(&entity);
        self.withdraw(key);
    }

    fn withdraw(&mut self, key: Option<String>) {
        if self.withdrawn.len() < MAX_WITHDRAWN {
            self.withdrawn.extend(key);
        }
    }

    /// Returns the messages that assign free ids to the keys. The party must send and receive nothing afterwards.
    pub(super) fn into_declarations(self) -> Vec<NetworkMessage> {
        let SharedKeys { declared, withdrawn: mut keys, ids } = self;
        keys.extend(declared.into_values());
        let declare = |(key, id): (String, ExprId)| {
            NetworkMessage::from(NetworkBody::Declare(Declare {
                interest_id: None,
                ext_qos: QoSType::DECLARE,
                ext_tstamp: None,
                ext_nodeid: NodeIdType::DEFAULT,
                body: DeclareBody::DeclareKeyExpr(DeclareKeyExpr { id, wire_expr: key.into() }),
            }))
        };
        keys.into_iter().zip((1..=ExprId::MAX).rev().filter(|id| !ids.contains(id))).map(declare).collect()
    }
}

/// The shared keys of each party. They last while the relay or zenoh knows its connection; either may be the first or
/// the last to do so.
#[derive(Debug, Default)]
pub(crate) struct Parties(Mutex<HashMap<ZenohIdProto, Weak<Mutex<SharedKeys>>>>);

impl Parties {
    pub(crate) fn of(&self, party: ZenohIdProto) -> Arc<Mutex<SharedKeys>> {
        let mut all = self.0.lock().unpoisoned();
        all.get(&party).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, keys| keys.strong_count() > 0);
            let keys = Arc::default();
            all.insert(party, Arc::downgrade(&keys));
            keys
        })
    }
}

#[cfg(test)]
mod tests {
    use zenoh_protocol::core::WireExpr;
    use zenoh_protocol::network::declare::common::ext::WireExprType;
    use zenoh_protocol::network::{DeclareSubscriber, UndeclareKeyExpr, UndeclareSubscriber};

    use super::*;

    fn subscribe(keys: &mut SharedKeys, id: u32, key: &str) {
        let message = DeclareBody::DeclareSubscriber(DeclareSubscriber { id, wire_expr: WireExpr::empty() });
        keys.record(&message, Some(key.to_owned()));
    }

    fn assigned(keys: SharedKeys) -> Vec<String> {
        let describe = |message: NetworkMessage| match message.body {
            NetworkBody::Declare(Declare { body: DeclareBody::DeclareKeyExpr(key), .. }) => {
                format!("{} is {}", key.id, key.wire_expr.suffix)
            }
            other => format!("{other:?}"),
        };
        keys.into_declarations().into_iter().map(describe).collect()
    }

    #[test]
    fn each_key_gets_one_id_that_the_party_does_not_use() {
        let mut keys = SharedKeys::default();
        for id in [ExprId::MAX, ExprId::MAX - 1] {
            keys.record(
                &DeclareBody::DeclareKeyExpr(DeclareKeyExpr { id, wire_expr: WireExpr::empty() }),
                None,
            );
        }
        let given_up = DeclareBody::UndeclareKeyExpr(UndeclareKeyExpr { id: ExprId::MAX });
        keys.record(&given_up, Some("door".to_owned()));
        subscribe(&mut keys, 1, "fleet/*");
        subscribe(&mut keys, 2, "fleet/*");
        assert_eq!(assigned(keys), ["65535 is door", "65533 is fleet/*"]);
    }

    #[test]
    fn withdrawn_keys_do_not_displace_current_ones() {
        let mut keys = SharedKeys::default();
        for id in 0..10_000 {
            subscribe(&mut keys, id, &format!("old/*/{id}"));
            let end = UndeclareSubscriber { id, ext_wire_expr: WireExprType::null() };
            keys.record(&DeclareBody::UndeclareSubscriber(end), None);
        }
        subscribe(&mut keys, 10_000, "fleet/*");
        let assigned = assigned(keys);
        assert_eq!(assigned.len(), MAX_WITHDRAWN + 1);
        assert_eq!(assigned[..2], ["65535 is fleet/*", "65534 is old/*/0"]);
    }
}
