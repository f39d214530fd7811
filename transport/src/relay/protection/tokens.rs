//! Hides from a client that liveliness tokens vanish while another connection is [renewed](super::key_ids). Their
//! withdrawals are held, and dropped if the tokens return. Sends nothing and reads no clock.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use zenoh_protocol::core::{ExprId, WireExpr};
use zenoh_protocol::network::declare::TokenId;
use zenoh_protocol::network::{Declare, DeclareBody, DeclareToken, Mapping, UndeclareToken, declare};

/// The longest delay of a withdrawal: zenoh's lease. A busy node takes seconds to replace a connection.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(10);
/// How long withdrawals are still held once the connection is back, and the longest delay of a liveliness query.
pub(super) const GRACE_TIME: Duration = Duration::from_secs(3);
/// How long a new connection takes to declare its tokens. A router computes its routes after 100 ms.
pub(super) const SETTLING_TIME: Duration = Duration::from_millis(400);

/// Stands for a key, because many clients each know thousands of long ones.
type KeyHash = u64;

#[derive(Default)]
pub(super) struct Tokens {
    hasher: RandomState,
    /// The keys to which the client has assigned ids.
    prefixes: HashMap<ExprId, String>,
    /// The tokens that zenoh has declared to the client.
    declared: HashMap<TokenId, KeyHash>,
    /// For a token that has returned under a new id, the withdrawal that the client understands.
    returned: HashMap<TokenId, UndeclareToken>,
    held: HashMap<KeyHash, (Instant, UndeclareToken)>,
}

impl Tokens {
    pub(super) fn received(&mut self, body: &DeclareBody) {
        match body {
            DeclareBody::DeclareKeyExpr(key) => {
                let resolved = self.resolve(&key.wire_expr, Mapping::Sender);
                self.prefixes.extend(resolved.map(|resolved| (key.id, resolved)));
            }
            DeclareBody::UndeclareKeyExpr(key) => drop(self.prefixes.remove(&key.id)),
            _ => {}
        }
    }

    /// Returns what the client receives in place of `declare`, or `None` to keep it.
    pub(super) fn sent(&mut self, declare: &Declare, holds: bool, now: Instant) -> Option<Vec<Declare>> {
        match &declare.body {
            // The id 0 marks the reply to a query.
            DeclareBody::DeclareToken(token) if token.id != 0 || declare.interest_id.is_none() => {
                self.declare(declare, token)
            }
            DeclareBody::UndeclareToken(ended) => {
                let (key, ended) = self.withdraw(ended)?;
                if !holds {
                    return Some(vec![withdrawal(ended)]);
                }
                self.held.entry(key).or_insert((now, ended));
                Some(Vec::new())
            }
            _ => None,
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Removes the withdrawals that are due, oldest first.
    pub(super) fn release(&mut self, holds: bool, now: Instant) -> Vec<Declare> {
        let mut due: Vec<_> =
            self.held.extract_if(|_, (since, _)| !holds || now >= *since + HOLD_TIME).collect();
        due.sort_by_key(|(_, (since, _))| *since);
        due.into_iter().map(|(_, (_, ended))| withdrawal(ended)).collect()
    }

    fn declare(&mut self, declare: &Declare, token: &DeclareToken) -> Option<Vec<Declare>> {
        let key = self.hasher.hash_one(self.resolve(&token.wire_expr, Mapping::Receiver)?);
        self.declared.insert(token.id, key);
        self.returned.extend(self.held.remove(&key).map(|(_, ended)| (token.id, ended)));
        let known = self.returned.get(&token.id)?;
        if declare.interest_id.is_none() {
            return Some(Vec::new());
        }
        // A new subscriber asks for the existing tokens.
        if !known.ext_wire_expr.is_null() {
            self.returned.remove(&token.id);
            return None;
        }
        let body = DeclareBody::DeclareToken(DeclareToken { id: known.id, ..token.clone() });
        Some(vec![Declare { body, ..declare.clone() }])
    }

    fn withdraw(&mut self, ended: &UndeclareToken) -> Option<(KeyHash, UndeclareToken)> {
        let mut ended = ended.clone();
        if ended.ext_wire_expr.is_null() {
            return Some((
                self.declared.remove(&ended.id)?,
                self.returned.remove(&ended.id).unwrap_or(ended),
            ));
        }
        // The token is older than the subscriber. The client may drop the id of its prefix while this is held.
        let key = self.resolve(&ended.ext_wire_expr.wire_expr, Mapping::Receiver)?;
        let hash = self.hasher.hash_one(&key);
        ended.ext_wire_expr.wire_expr = key.into();
        Some((hash, ended))
    }

    /// `client` is the side of the message that the client is on.
    fn resolve(&self, key: &WireExpr<'_>, client: Mapping) -> Option<String> {
        let prefix = match key.scope {
            0 => "",
            id => self.prefixes.get(&id).filter(|_| key.mapping == client)?,
        };
        Some(format!("{prefix}{}", key.suffix)).filter(|key| key.len() <= u16::MAX.into())
    }
}

fn withdrawal(ended: UndeclareToken) -> Declare {
    Declare {
        interest_id: None,
        ext_qos: declare::ext::QoSType::DECLARE,
        ext_tstamp: None,
        ext_nodeid: declare::ext::NodeIdType::DEFAULT,
        body: DeclareBody::UndeclareToken(ended),
    }
}
