//! Opens one transport between two sessions that both accept it. The relay plays the opener towards each, in the name
//! of the other. After the handshake, zenoh's protocol is symmetric.
//!
//! zenoh knows the user only of a connection that it has accepted (zenoh-transport, unicast/establishment/open.rs), so
//! this is the only way to give permissions to a remote session that the node dials.

use std::io;
use std::time::Duration;

use shake::Shake128;
use shake::digest::{ExtendableOutput, Update};
use zenoh_protocol::core::{Resolution, WhatAmI, ZenohIdProto};
use zenoh_protocol::transport::init::ext;
use zenoh_protocol::transport::{InitAck, InitSyn, OpenAck, OpenSyn, TransportBody, TransportSn};

use super::account::{self, Account};
use super::handshake::{Frame, is_rejection};
use super::protection::Format;
use super::stream::ByteStream;

/// One side of a splice, after the first half of its handshake.
pub(super) struct Side<'a> {
    stream: &'a mut dyn ByteStream,
    account: Option<&'a Account>,
    /// The id of this side, and the parameters that it has agreed to.
    pub(super) ack: InitAck,
}

/// Asks a session for its id and for all that it supports. Opens no transport.
pub(super) async fn describe(mut session: &mut dyn ByteStream, has_login: bool) -> io::Result<InitAck> {
    let everything = InitSyn {
        version: zenoh_protocol::VERSION,
        whatami: WhatAmI::Client,
        zid: crate::observer::new_id().parse().map_err(io::Error::other)?,
        resolution: Resolution::default(),
        batch_size: u16::MAX,
        ext_qos: Some(ext::QoS::new()),
        ext_qos_link: None,
        ext_auth: account::offer().filter(|_| has_login),
        ext_mlink: None,
        ext_lowlatency: None,
        ext_compression: Some(ext::Compression::new()),
        ext_patch: ext::PatchType::CURRENT,
        ext_region_name: None,
    };
    match Frame::exchange(TransportBody::InitSyn(everything), &mut session).await? {
        TransportBody::InitAck(ack) => Ok(ack),
        body if is_rejection(&body) && !has_login => {
            Err(refused("the server requires a login: a user and a password"))
        }
        _ => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

impl<'a> Side<'a> {
    /// Begins a handshake in the name of the session that sent `other`.
    pub(super) async fn begin(
        mut stream: &'a mut dyn ByteStream,
        account: Option<&'a Account>,
        other: &InitAck,
    ) -> io::Result<Self> {
        let syn = InitSyn {
            version: other.version,
            whatami: other.whatami,
            zid: other.zid,
            resolution: other.resolution,
            batch_size: other.batch_size,
            ext_qos: other.ext_qos,
            ext_qos_link: other.ext_qos_link,
            ext_auth: account.and_then(|_| account::offer()),
            ext_mlink: None,
            ext_lowlatency: None,
            ext_compression: other.ext_compression,
            ext_patch: other.ext_patch,
            ext_region_name: other.ext_region_name.clone(),
        };
        match Frame::exchange(TransportBody::InitSyn(syn), &mut stream).await? {
            TransportBody::InitAck(ack) => Ok(Side { stream, account, ack }),
            body if is_rejection(&body) && account.is_none() => Err(refused("the server requires a login")),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }

    pub(super) async fn open(mut self, lease: Duration, initial_sn: TransportSn) -> io::Result<OpenAck> {
        let syn = OpenSyn {
            lease,
            initial_sn,
            cookie: self.ack.cookie.clone(),
            ext_qos: None,
            ext_auth: self.account.and_then(|account| account.answer(&self.ack)),
            ext_mlink: None,
            ext_lowlatency: None,
            ext_compression: None,
            ext_remote_bound: None,
        };
        match (Frame::exchange(TransportBody::OpenSyn(syn), &mut self.stream).await?, self.account) {
            (TransportBody::OpenAck(ack), _) if ack.ext_remote_bound.is_none() => Ok(ack),
            (TransportBody::OpenAck(_), _) => Err(refused("gateway.south must be auto on both sides")),
            (body, Some(_)) if is_rejection(&body) => {
                Err(refused("the server rejected the login, or is closing"))
            }
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

/// Completes both handshakes. `lease` is that of the local session, which learns of the transport only after the
/// remote one has accepted it. Returns the first sequence number of the remote session.
pub(super) async fn join(local: Side<'_>, remote: Side<'_>, lease: Duration) -> io::Result<TransportSn> {
    let expected = initial_sn(&local.ack, remote.ack.zid);
    let opened = remote.open(lease, expected).await?;
    match local.open(opened.lease, opened.initial_sn).await?.initial_sn == expected {
        true => Ok(opened.initial_sn),
        false => Err(refused("zenoh chose an unexpected sequence number")),
    }
}

/// Returns an error that retrying will not fix.
pub(super) fn refused(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, cause)
}

/// Predicts the first sequence number of the local session, because each side reveals its own only after it has the
/// other's. zenoh derives it from the two ids (`compute_sn` in zenoh-transport, unicast/establishment/mod.rs).
fn initial_sn(local: &InitAck, remote: ZenohIdProto) -> TransportSn {
    let add = |hash: Shake128, id: ZenohIdProto| hash.chain(&id.to_le_bytes()[..id.size()]);
    let mut bytes = [0; 4];
    [local.zid, remote].into_iter().fold(Shake128::default(), add).finalize_xof_into(&mut bytes);
    TransportSn::from_le_bytes(bytes) & Format::of(local).sn_mask
}
