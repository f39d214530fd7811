//! Forwards the four messages that open a zenoh transport, and inspects them for the user name and the result
//! of the login, or adds a login to them.
//!
//! The opener sends `InitSyn` and `OpenSyn`; the acceptor replies to each, or sends `Close`. On a byte stream
//! each message has a 16-bit little-endian length prefix and is never compressed.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use zenoh::internal::buffers::{HasReader, HasWriter};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::transport::{
    Close, InitAck, InitSyn, TransportBody, TransportMessage, TransportSn, close,
};

use super::account::{self, Account};
use super::route::Protocol;

/// The size of the length prefix.
const PREFIX_BYTES: u16 = 2;
/// The first bytes of a TLS alert, which a TLS server sends to a plaintext client.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// How a handshake ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With the parameters that the acceptor has agreed to, and the first sequence numbers of the opener and the acceptor.
    Opened { ack: Box<InitAck>, user: Option<String>, initial_sns: [Option<TransportSn>; 2] },
    /// The acceptor requires a login, and the opener has none.
    LoginMissing,
    /// The opener has a login, and the acceptor has no access control.
    LoginUnexpected,
    /// The user is unknown, or the password is wrong.
    LoginRejected { user: String },
    /// The acceptor expects TLS.
    TlsExpected,
    /// Closed for another reason, such as too many sessions.
    Closed,
}

/// One message, including its length prefix.
#[derive(Debug)]
pub(super) struct Frame(Vec<u8>);

impl Frame {
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
        let mut header = [0; 2];
        from.read_exact(&mut header).await?;
        let mut frame = header.to_vec();
        // A truncated frame is also forwarded; the receiver detects it.
        from.take(u16::from_le_bytes(header).into())
            .read_to_end(&mut frame)
            .await
            .or_else(|error| if header == TLS_ALERT { Ok(0) } else { Err(error) })?;
        Ok(Frame(frame))
    }

    async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        to.write_all(&self.0).await?;
        to.flush().await
    }

    async fn send(body: TransportBody, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        Frame::encode(body).ok_or(io::ErrorKind::InvalidData)?.write(to).await
    }

    /// Sends a message, and returns the answer.
    pub(super) async fn exchange(
        body: TransportBody,
        with: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<TransportBody> {
        Frame::send(body, with).await?;
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the answer is not a zenoh message");
        Frame::read(with).await?.decode().ok_or_else(invalid)
    }

    pub(super) fn decode(&self) -> Option<TransportBody> {
        let message: TransportMessage = Zenoh080::new().read(&mut self.0.get(2..)?.reader()).ok()?;
        Some(message.body)
    }

    fn encode(body: TransportBody) -> Option<Frame> {
        let mut bytes = Vec::new();
        Zenoh080::new().write(&mut bytes.writer(), &TransportMessage::from(body)).ok()?;
        Some(Frame([&u16::try_from(bytes.len()).ok()?.to_le_bytes()[..], &bytes].concat()))
    }
}

/// Relays the handshake that begins with `init`. The result of `suffix` is appended to the user name; the password
/// proof does not depend on that name.
pub(super) async fn relay(
    init: Frame,
    opener: &mut (impl AsyncRead + AsyncWrite + Unpin),
    acceptor: &mut (impl AsyncRead + AsyncWrite + Unpin),
    suffix: impl FnOnce(&[u8]) -> Option<String>,
    report: impl FnOnce(&Outcome),
) -> io::Result<Outcome> {
    let has_login = matches!(init.decode(), Some(TransportBody::InitSyn(syn)) if syn.ext_auth.is_some());
    init.write(acceptor).await?;
    let mut answer = Frame::read(acceptor).await?;
    let outcome = match answer.decode() {
        Some(TransportBody::InitAck(ack)) if has_login && ack.ext_auth.is_none() => Outcome::LoginUnexpected,
        Some(TransportBody::InitAck(ack)) => {
            answer.write(opener).await?;
            let (open, user) = with_suffix(Frame::read(opener).await?, suffix);
            open.write(acceptor).await?;
            answer = Frame::read(acceptor).await?;
            match (answer.decode(), user) {
                (Some(TransportBody::OpenAck(opened)), user) => {
                    let own = if let Some(TransportBody::OpenSyn(syn)) = open.decode() {
                        Some(syn.initial_sn)
                    } else {
                        None
                    };
                    Outcome::Opened { ack: Box::new(ack), user, initial_sns: [own, Some(opened.initial_sn)] }
                }
                (Some(body), Some(user)) if is_rejection(&body) => Outcome::LoginRejected { user },
                _ => Outcome::Closed,
            }
        }
        Some(body) if !has_login && is_rejection(&body) => Outcome::LoginMissing,
        _ if answer.0.starts_with(&TLS_ALERT) => Outcome::TlsExpected,
        _ => Outcome::Closed,
    };
    // Report first, so that the reason is available when the opener sees the failure.
    report(&outcome);
    answer.write(opener).await?;
    Ok(outcome)
}

/// Relays the handshake that begins with `syn`, and logs in as `account` on behalf of the opener. No login of the
/// opener reaches the acceptor, and the opener sees an acceptor without logins.
pub(super) async fn log_in_for(
    mut syn: InitSyn,
    opener: &mut (impl AsyncRead + AsyncWrite + Unpin),
    acceptor: &mut (impl AsyncRead + AsyncWrite + Unpin),
    account: &Account,
    protocol: Protocol,
    report: impl FnOnce(&Outcome),
) -> io::Result<Outcome> {
    syn.ext_auth = account::offer();
    let TransportBody::InitAck(mut ack) = Frame::exchange(TransportBody::InitSyn(syn), acceptor).await?
    else {
        return Err(io::ErrorKind::ConnectionAborted.into());
    };
    let login = account.answer(&ack);
    ack.ext_auth = None;
    if protocol == Protocol::Udp {
        // The acceptor reads a stream, on which the prefix counts towards the size of a batch.
        ack.batch_size = ack.batch_size.saturating_sub(PREFIX_BYTES);
    }
    let TransportBody::OpenSyn(mut open) =
        Frame::exchange(TransportBody::InitAck(ack.clone()), opener).await?
    else {
        return Err(io::ErrorKind::ConnectionAborted.into());
    };
    open.ext_auth = login;
    let initial_sn = open.initial_sn;
    let mut answer = Frame::exchange(TransportBody::OpenSyn(open), acceptor).await?;
    let outcome = if let TransportBody::OpenAck(opened) = &mut answer {
        opened.ext_auth = None;
        Outcome::Opened {
            ack: Box::new(ack),
            user: None,
            initial_sns: [Some(initial_sn), Some(opened.initial_sn)],
        }
    } else {
        Outcome::Closed
    };
    report(&outcome);
    Frame::send(answer, opener).await.map(|()| outcome)
}

/// Answers an `InitSyn` as zenoh answers the `OpenSyn` of a session that is connected already, so that the opener retries.
///
/// If the earlier connection closed during the handshake, zenoh would instead open the new one and close it at once, or
/// refuse it as it does a wrong password. zenoh 1.7 never redials a connection that closes so early
/// (`peers_connector_retry` in net/runtime/orchestrator.rs).
pub(super) async fn refuse_as_connected(opener: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    Frame::send(TransportBody::Close(Close { reason: close::reason::MAX_LINKS, session: false }), opener)
        .await
}

/// zenoh closes with this reason when an extension fails, and with others for limits and for malformed messages.
pub(super) fn is_rejection(body: &TransportBody) -> bool {
    matches!(body, TransportBody::Close(closed) if closed.reason == close::reason::GENERIC)
}

/// Returns the frame with the suffix appended to its user name, and the original name.
fn with_suffix(frame: Frame, suffix: impl FnOnce(&[u8]) -> Option<String>) -> (Frame, Option<String>) {
    let Some(TransportBody::OpenSyn(mut open)) = frame.decode() else { return (frame, None) };
    let Some((user, proof)) = account::decode(&open) else { return (frame, None) };
    let renamed = suffix(&user).and_then(|suffix| {
        open.ext_auth = Some(account::encode(&[&user, suffix.as_bytes()].concat(), &proof)?);
        Frame::encode(TransportBody::OpenSyn(open))
    });
    (renamed.unwrap_or(frame), Some(String::from_utf8_lossy(&user).into_owned()))
}
