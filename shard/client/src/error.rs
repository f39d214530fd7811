//! Client errors.

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::protocol::past::EARLIEST;
use odgm_shard_protocol::protocol::{Code, Refusal};

/// The result of a client call.
pub type Result<T, E = ClientError> = std::result::Result<T, E>;

/// An error from a client operation.
///
/// The client has already retried the request. After [`ClientError::Refused`] nothing was changed, and
/// [`ClientError::code`] says why. After [`ClientError::Unknown`] a change may have been applied.
///
/// ```no_run
/// use odgm::{ClientError, Code};
///
/// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
/// let register = || robots.put("r7", "new").if_absent();
/// match register().await {
///     Ok(put) => println!("registered at revision {}", put.revision),
///     Err(error) if error.code() == Some(Code::Exists) => println!("the name is taken"),
///     Err(ClientError::Unknown { rid: Some(rid), .. }) => {
///         // Within 45 s of the first attempt, the same request id runs the change at most once.
///         register().rid(rid).await?;
///     }
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The grid refused the request; no change was applied.
    #[error(transparent)]
    Refused(Refusal),
    /// No decisive reply arrived before the deadline. A change may have been applied; to find out, retry with
    /// the same request id within `limits.rid_window` of the first attempt.
    #[error("{}", unknown(waited, last.as_ref(), rid.as_deref()))]
    Unknown {
        /// The time spent waiting.
        waited: std::time::Duration,
        /// The last refusal, if any.
        last: Option<Refusal>,
        /// The request id of the change.
        rid: Option<String>,
    },
    /// The request is invalid; nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// A reply could not be decoded.
    #[error("malformed reply: {0}")]
    Malformed(String),
    /// Events arrived faster than they were consumed, and some were lost.
    #[error("events were lost: they arrived faster than they were consumed")]
    Lagged,
    /// A local file could not be read or written, or changed during its upload.
    #[error("{0}")]
    LocalFile(String),
    /// A stored file has an invalid manifest or a wrong hash.
    #[error("{0}")]
    DamagedFile(String),
    /// The session failed.
    #[error(transparent)]
    Transport(#[from] odgm_transport::Error),
}

impl ClientError {
    /// Returns whether the last reply was `WRONG_PARTITION`.
    pub(super) fn is_misdirected(&self) -> bool {
        matches!(self, ClientError::Refused(last) | ClientError::Unknown { last: Some(last), .. } if last.code == Code::WrongPartition)
    }

    /// Returns whether no replica served the request. A caller that is willing to wait outlasts that.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self, ClientError::Unknown { .. })
            || matches!(self.code(), Some(Code::NotLeader | Code::Unavailable | Code::Timeout))
    }

    /// Returns whether the same request may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, ClientError::Unknown { .. })
            || matches!(self, ClientError::Refused(last) if last.code.retry())
    }

    /// Returns the earliest readable time, if a read of the past was refused with `COMPACTED`.
    pub fn earliest(&self) -> Option<Moment> {
        let ClientError::Refused(refused) = self else { return None };
        refused.facts.get(EARLIEST)?.as_str()?.parse().ok()
    }

    /// Returns the error code if the cluster refused the request. Returns `None` for a code of a later version, which
    /// [`Refusal::name`] has.
    pub fn code(&self) -> Option<Code> {
        match self {
            ClientError::Refused(refused) => Code::parse(refused.name()),
            _ => None,
        }
    }
}

pub(super) fn invalid(refusal: Refusal) -> ClientError {
    ClientError::Invalid(refusal.message)
}

fn unknown(waited: &std::time::Duration, last: Option<&Refusal>, rid: Option<&str>) -> String {
    let mut text = format!("no decisive answer within {waited:.1?}");
    match last {
        Some(last) => text.push_str(&format!("; last refusal: {last}")),
        None => text.push_str(": no node is currently serving the request, or the nodes use another root"),
    }
    if let Some(rid) = rid {
        text.push_str(&format!(
            "; the outcome is unknown: retry with rid {rid} within 45 s of the first attempt \
             (limits.rid_window); after that, read the key before retrying"
        ));
    }
    text
}
