//! Routes to a new peer only what it has declared. Otherwise one that stalls while it connects delays the end of every query.
//!
//! Upstream cause: `compute_query_route` (zenoh, net/routing/hat/peer/queries.rs) sends every query to a peer until that
//! has finished its initial declarations, without a deadline. Finishing them twice has no further effect.

use zenoh_protocol::core::Bound;
use zenoh_protocol::network::{Declare, DeclareBody, DeclareFinal, NetworkBody, NetworkMessage, declare};
use zenoh_transport::unicast::TransportUnicast;

/// `INITIAL_INTEREST_ID` in zenoh's net/routing/hat/peer.
const INITIAL_INTEREST: u32 = 0;

/// Call this for the first link between two peers, on a thread that may block.
pub(super) fn finish_declarations(transport: &TransportUnicast) {
    let mut end = NetworkMessage::from(NetworkBody::Declare(Declare {
        interest_id: Some(INITIAL_INTEREST),
        ext_qos: declare::ext::QoSType::DECLARE,
        ext_tstamp: None,
        ext_nodeid: declare::ext::NodeIdType::DEFAULT,
        body: DeclareBody::DeclareFinal(DeclareFinal),
    }));
    // A peer that acts as a gateway makes no initial declarations.
    if let (Ok(None | Some(Bound::North)), Ok(Some(handler))) =
        (transport.get_bound(), transport.get_callback())
    {
        // An error means that the transport has closed.
        let _ = handler.handle_message(end.as_mut());
    }
}
