//! The other end of a protected connection.

use zenoh_protocol::core::{WhatAmI, ZenohIdProto};
use zenoh_protocol::transport::TransportSn;

use super::batch::Format;
use crate::relay::route::Route;

#[derive(Debug)]
pub(in crate::relay) struct Party {
    pub(in crate::relay) id: ZenohIdProto,
    pub(in crate::relay) mode: WhatAmI,
    pub(in crate::relay) address: Route,
    pub(in crate::relay) user: Option<String>,
    pub(in crate::relay) format: Format,
    /// The first sequence number that it has announced.
    pub(in crate::relay) initial_sn: Option<TransportSn>,
}
