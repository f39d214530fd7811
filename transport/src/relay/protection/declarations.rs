//! Corrects the declarations that a zenoh router mishandles. No handler sees a message before zenoh does.
//!
//! **Withdrawals.** A router can withdraw a key that it has never declared on this connection. Upstream cause:
//! `with_mapped_nullable_expr` (zenoh, net/routing/dispatcher/face.rs) then passes on a resource without a context if
//! the key is the prefix of a known one, and the router's handlers panic in `Resource::context`. Dropping the message
//! would leave a stale route if the declaration came by another path, so a declaration precedes it instead.
//!
//! **Early tokens**, from which ROS builds its graph. Upstream cause: a peer of zenoh 1.8 or earlier sends the tokens that
//! it declared before it connected with the interest id 0 (`token_new_face` in net/routing/hat/p2p_peer), and a later
//! router discards every token of a peer that has an interest id (`declare_token` in net/routing/dispatcher).

use zenoh_protocol::core::WhatAmI;
use zenoh_protocol::network::declare::common::ext::WireExprType;
use zenoh_protocol::network::declare::queryable::ext::QueryableInfoType;
use zenoh_protocol::network::{
    Declare, DeclareBody, DeclareQueryable, DeclareSubscriber, DeclareToken, UndeclareToken,
};

/// Returns what a router must receive in place of `declare`, or `None` if it handles that correctly.
pub(super) fn corrected(declare: &Declare, sender: WhatAmI) -> Option<Vec<Declare>> {
    let with = |interest_id, body| Declare { interest_id, body, ..declare.clone() };
    // A key that is only an id has been declared.
    let named = |key: &WireExprType| key.wire_expr.has_suffix().then(|| key.wire_expr.clone());
    let preceding = match (&declare.body, sender) {
        (DeclareBody::UndeclareSubscriber(ended), WhatAmI::Router) => {
            let wire_expr = named(&ended.ext_wire_expr)?;
            with(None, DeclareBody::DeclareSubscriber(DeclareSubscriber { id: ended.id, wire_expr }))
        }
        (DeclareBody::UndeclareQueryable(ended), WhatAmI::Router) => {
            let (wire_expr, ext_info) = (named(&ended.ext_wire_expr)?, QueryableInfoType::DEFAULT);
            with(None, DeclareBody::DeclareQueryable(DeclareQueryable { id: ended.id, wire_expr, ext_info }))
        }
        // With an interest id, the router registers the key, but tells nobody of the token.
        (DeclareBody::UndeclareToken(ended), WhatAmI::Router) => {
            let wire_expr = named(&ended.ext_wire_expr)?;
            with(Some(0), DeclareBody::DeclareToken(DeclareToken { id: ended.id, wire_expr }))
        }
        // The tokens of peers and clients are found by their ids.
        (DeclareBody::UndeclareToken(ended), _) if ended.ext_wire_expr.wire_expr.has_suffix() => {
            let by_id = UndeclareToken { id: ended.id, ext_wire_expr: WireExprType::null() };
            return Some(vec![with(None, DeclareBody::UndeclareToken(by_id))]);
        }
        (DeclareBody::DeclareToken(_), WhatAmI::Peer) if declare.interest_id == Some(0) => {
            return Some(vec![with(None, declare.body.clone())]);
        }
        _ => return None,
    };
    Some(vec![preceding, declare.clone()])
}
