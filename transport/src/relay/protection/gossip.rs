//! Makes gossip announce the relay's ports, by which peers find all nodes.
//!
//! Upstream cause: `make_link_state` (zenoh, net/protocol/gossip.rs) announces the listeners of the runtime, here a Unix
//! socket, and no setting overrides them. The codec of link states (net/codec/linkstate.rs) is private.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

use zenoh::internal::buffers::{HasWriter, SplitBuffer};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::ZExtBody;
use zenoh_protocol::core::{Locator, WhatAmI, ZenohIdProto};
use zenoh_protocol::network::oam::id::OAM_LINKSTATE;
use zenoh_protocol::network::{NetworkBody, NetworkMessage, Oam, oam};

use crate::endpoint::LOCAL_PROTOCOL;

/// The flags of the optional fields of a link state.
const HAS_ID: u64 = 1;
const HAS_MODE: u64 = 1 << 1;
const HAS_LOCATORS: u64 = 1 << 2;
const HAS_WEIGHTS: u64 = 1 << 3;
/// The number by which a session refers to itself.
const OWN_INDEX: u64 = 0;

/// Returns what zenoh would announce for its own TCP listener at this address.
pub(in crate::relay) fn locators(bound: SocketAddr) -> impl Iterator<Item = Locator> {
    let hosts = match bound.ip() {
        host if !host.is_unspecified() => vec![host],
        IpAddr::V4(_) => zenoh_util::net::get_ipv4_ipaddrs(None, true),
        IpAddr::V6(_) => zenoh_util::net::get_ipv6_ipaddrs(None, true),
    };
    hosts
        .into_iter()
        .filter_map(move |host| format!("tcp/{}", SocketAddr::new(host, bound.port())).parse().ok())
}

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
    let (codec, list) = (Zenoh080::new(), list.contiguous());
    let number = |unread: &mut &[u8]| -> Option<u64> { codec.read(unread).ok() };
    let mut unread = &*list;
    for _ in 0..number(&mut unread)? {
        let (flags, index, _sn) = (number(&mut unread)?, number(&mut unread)?, number(&mut unread)?);
        if flags & HAS_ID != 0 {
            let _id: ZenohIdProto = codec.read(&mut unread).ok()?;
        }
        if flags & HAS_MODE != 0 {
            number(&mut unread)?;
        }
        if flags & HAS_LOCATORS != 0 {
            let start = list.len() - unread.len();
            let own: Vec<Locator> = codec.read(&mut unread).ok()?;
            if index == OWN_INDEX {
                let mut locators = Vec::new();
                codec.write(&mut locators.writer(), replaced(own, relayed).as_slice()).ok()?;
                return Some(message([&list[..start], &locators, unread].concat()));
            }
        }
        let per_link = if flags & HAS_WEIGHTS == 0 { 1 } else { 2 };
        for _ in 0..number(&mut unread)?.saturating_mul(per_link) {
            number(&mut unread)?;
        }
    }
    None
}

fn message(list: Vec<u8>) -> NetworkMessage {
    let body = ZExtBody::ZBuf(list.into());
    NetworkBody::OAM(Oam { id: OAM_LINKSTATE, body, ext_qos: oam::ext::QoSType::OAM, ext_tstamp: None })
        .into()
}
