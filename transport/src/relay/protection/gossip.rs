//! Makes gossip announce the relay's ports, by which peers find all nodes, and reads the peers that it names.
//!
//! Upstream cause: `make_link_state` (zenoh, net/protocol/gossip.rs) announces the listeners of the runtime, here a Unix
//! socket, and no setting overrides them. The codec of link states (net/codec/linkstate.rs) is private.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use zenoh::internal::buffers::{HasWriter, SplitBuffer};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::ZExtBody;
use zenoh_protocol::core::{CongestionControl, Locator, Priority, WhatAmI, ZenohIdProto};
use zenoh_protocol::network::oam::id::OAM_LINKSTATE;
use zenoh_protocol::network::{NetworkBody, NetworkMessage, Oam, Push, oam, push};
use zenoh_protocol::zenoh::{PushBody, Put};

use crate::endpoint::LOCAL_PROTOCOL;

/// The key of the gossip that a relay repeats. No wildcard matches it.
pub(crate) const ECHO_KEY: &str = "@odgm-gossip";

/// The flags of the optional fields of a link state.
const HAS_ID: u64 = 1;
const HAS_MODE: u64 = 1 << 1;
const HAS_LOCATORS: u64 = 1 << 2;
const HAS_WEIGHTS: u64 = 1 << 3;
/// The number by which a session refers to itself.
const OWN_INDEX: u64 = 0;

/// Replaces the local socket among zenoh's own locators.
pub(crate) fn replaced(mut own: Vec<Locator>, relayed: &[Locator]) -> Vec<Locator> {
    own.retain(|locator| locator.protocol().as_str() != LOCAL_PROTOCOL);
    [relayed, &own].concat()
}

/// Returns the link state of a peer, for another peer. It has a higher sequence number than zenoh's own, which the
/// receiver therefore ignores. A router needs those, and gets them [`corrected`].
pub(crate) fn announcement(id: ZenohIdProto, locators: &[Locator]) -> Option<NetworkMessage> {
    static NEXT: AtomicU64 = AtomicU64::new(1 << 48);
    let (codec, mut list) = (Zenoh080::new(), Vec::new());
    let mut writer = list.writer();
    let (states, links) = (1, 0_u64);
    for number in [states, HAS_ID | HAS_MODE | HAS_LOCATORS, OWN_INDEX, NEXT.fetch_add(1, Ordering::Relaxed)]
    {
        codec.write(&mut writer, number).ok()?;
    }
    codec.write(&mut writer, &id).ok()?;
    codec.write(&mut writer, u8::from(WhatAmI::Peer)).ok()?;
    codec.write(&mut writer, locators).ok()?;
    codec.write(&mut writer, links).ok()?;
    Some(message(list))
}

/// Returns the link states of the local session with its relayed locators, or `None` if they have none of its own.
pub(super) fn corrected(sent: &Oam, relayed: &[Locator]) -> Option<NetworkMessage> {
    let (OAM_LINKSTATE, ZExtBody::ZBuf(list)) = (sent.id, &sent.body) else { return None };
    let list = list.contiguous();
    let (span, own) = parse(&list)?.into_iter().find(|state| state.index == OWN_INDEX)?.locators?;
    let mut locators = Vec::new();
    Zenoh080::new().write(&mut locators.writer(), replaced(own, relayed).as_slice()).ok()?;
    Some(message([&list[..span.start], &locators, &list[span.end..]].concat()))
}

/// A session that gossip has named.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Neighbor {
    pub(crate) id: u128,
    pub(crate) is_router: bool,
    pub(crate) endpoints: Vec<String>,
}

/// The ids of the sessions that one side of a connection has numbered.
#[derive(Default)]
pub(super) struct Neighbors(HashMap<u16, ZenohIdProto>);

impl Neighbors {
    /// Returns the sessions other than the sender whose locators are in these link states.
    pub(super) fn read(&mut self, states: &Oam) -> Vec<Neighbor> {
        let (OAM_LINKSTATE, ZExtBody::ZBuf(list)) = (states.id, &states.body) else { return Vec::new() };
        let neighbor = |state: LinkState| {
            let index = u16::try_from(state.index).ok().filter(|_| state.index != OWN_INDEX)?;
            self.0.extend(state.id.map(|id| (index, id)));
            Some(Neighbor {
                id: u128::from_le_bytes(self.0.get(&index)?.to_le_bytes()),
                is_router: state.mode.is_none_or(|mode| mode == u64::from(u8::from(WhatAmI::Router))),
                endpoints: state.locators?.1.iter().map(Locator::to_string).collect(),
            })
        };
        parse(&list.contiguous()).into_iter().flatten().filter_map(neighbor).collect()
    }
}

/// Repeats gossip as a sample on [`ECHO_KEY`]. A node dials other nodes without its relay, and zenoh shows link states
/// to no handler.
pub(super) fn echo(neighbors: &[Neighbor]) -> Option<NetworkMessage> {
    let payload = serde_json::to_vec(neighbors).ok().filter(|_| !neighbors.is_empty())?;
    Some(sample(ECHO_KEY, payload))
}

/// Returns a sample that the relay adds for the node at the other end.
pub(super) fn sample(key: &'static str, payload: Vec<u8>) -> NetworkMessage {
    let put = PushBody::Put(Put { payload: payload.into(), ..Put::default() });
    let ext_qos = push::ext::QoSType::new(Priority::Data, CongestionControl::Block, false);
    NetworkBody::Push(Push { wire_expr: key.into(), ext_qos, ..put.into() }).into()
}

struct LinkState {
    index: u64,
    id: Option<ZenohIdProto>,
    mode: Option<u64>,
    /// The locators, and where they are in the list.
    locators: Option<(Range<usize>, Vec<Locator>)>,
}

fn parse(list: &[u8]) -> Option<Vec<LinkState>> {
    let codec = Zenoh080::new();
    let number = |unread: &mut &[u8]| -> Option<u64> { codec.read(unread).ok() };
    let mut unread = list;
    let mut states = Vec::new();
    for _ in 0..number(&mut unread).filter(|count| *count <= u16::MAX.into())? {
        let (flags, index, _sn) = (number(&mut unread)?, number(&mut unread)?, number(&mut unread)?);
        let id = if flags & HAS_ID == 0 { None } else { Some(codec.read(&mut unread).ok()?) };
        let mode = if flags & HAS_MODE == 0 { None } else { Some(number(&mut unread)?) };
        let mut locators = None;
        if flags & HAS_LOCATORS != 0 {
            let start = list.len() - unread.len();
            let found = (0..number(&mut unread)?).map(|_| codec.read(&mut unread).ok());
            let found: Vec<Locator> = found.collect::<Option<_>>()?;
            locators = Some((start..list.len() - unread.len(), found));
        }
        let per_link = if flags & HAS_WEIGHTS == 0 { 1 } else { 2 };
        for _ in 0..number(&mut unread)?.saturating_mul(per_link) {
            number(&mut unread)?;
        }
        states.push(LinkState { index, id, mode, locators });
    }
    Some(states)
}

fn message(list: Vec<u8>) -> NetworkMessage {
    let body = ZExtBody::ZBuf(list.into());
    NetworkBody::OAM(Oam { id: OAM_LINKSTATE, body, ext_qos: oam::ext::QoSType::OAM, ext_tstamp: None })
        .into()
}
