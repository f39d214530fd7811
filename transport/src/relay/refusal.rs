//! Distinguishes a refusal, which a retry cannot fix, from a failed connection, and describes its cause.

use std::io;

use quinn::{ConnectionError, ReadError, WriteError};
use rustls::AlertDescription;

use super::handshake::Outcome;

/// QUIC encodes a TLS alert as this error code plus the alert code (RFC 9001, section 4.8).
const CRYPTO_ERROR: u64 = 0x100;

/// Why a TLS handshake failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TlsFailure {
    /// This side aborted the handshake, with rustls's reason.
    Local(String),
    /// The peer aborted the handshake with this alert.
    Alert(AlertDescription),
}

impl TlsFailure {
    /// Classifies an error. Returns `None` for a network error.
    pub(super) fn of(error: &io::Error) -> Option<TlsFailure> {
        let inner = error.get_ref()?;
        if let Some(error) = inner.downcast_ref::<rustls::Error>() {
            return Some(match error {
                rustls::Error::AlertReceived(alert) => TlsFailure::Alert(*alert),
                error => TlsFailure::Local(error.to_string()),
            });
        }
        let lost = match (inner.downcast_ref(), inner.downcast_ref()) {
            (Some(ReadError::ConnectionLost(lost)), _) | (_, Some(WriteError::ConnectionLost(lost))) => lost,
            _ => inner.downcast_ref::<ConnectionError>()?,
        };
        let alert =
            |code: u64| u8::try_from(code.checked_sub(CRYPTO_ERROR)?).ok().map(AlertDescription::from);
        match lost {
            ConnectionError::TransportError(error) => {
                alert(error.code.into()).map(|_| TlsFailure::Local(error.reason.clone()))
            }
            ConnectionError::ConnectionClosed(close) => alert(close.error_code.into()).map(TlsFailure::Alert),
            _ => None,
        }
    }

    /// Describes the cause for the dialing side.
    pub(super) fn for_client(&self) -> String {
        match self {
            TlsFailure::Local(reason) if reason.contains("UnknownIssuer") || reason.contains("BadSignature") => {
                "the server's certificate is not signed by a trusted authority: the CA certificate is missing or wrong"
                    .to_owned()
            }
            TlsFailure::Local(reason) => match reason.strip_prefix("invalid peer certificate: ") {
                Some(reason) => format!("the server's certificate is not accepted: {reason}"),
                None => format!("the TLS handshake failed: {reason}"),
            },
            TlsFailure::Alert(AlertDescription::CertificateRequired) => {
                "the server requires a client certificate".to_owned()
            }
            TlsFailure::Alert(
                alert @ (AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::DecryptError
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnsupportedCertificate),
            ) => format!("the server rejected the client certificate ({alert:?})"),
            TlsFailure::Alert(alert) => format!("the server rejected the TLS handshake ({alert:?})"),
        }
    }

    /// Describes the cause for the listening side.
    pub(super) fn for_server(&self) -> String {
        match self {
            TlsFailure::Local(reason) => reason.clone(),
            TlsFailure::Alert(alert) => format!("the client rejected the handshake ({alert:?})"),
        }
    }
}

/// Describes the cause of a refused zenoh handshake for the dialing side.
pub(super) fn of_login(outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Opened { .. } | Outcome::Closed => None,
        Outcome::LoginMissing => Some("the server requires a login: a user and a password".to_owned()),
        Outcome::LoginUnexpected => Some(
            "the server accepts no login: it has no access control, or this port has fixed roles".to_owned(),
        ),
        Outcome::LoginRejected { user } => {
            Some(format!("login failed: unknown user {user:?}, or wrong password"))
        }
        Outcome::TlsExpected => Some("the server expects TLS: use a tls/ endpoint".to_owned()),
    }
}
