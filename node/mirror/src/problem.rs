//! Why an attempt ended: which cluster is concerned, and whether waiting can help.

use odgm_shard_client::ClientError;
use odgm_shard_protocol::protocol::{Code, Refusal};

/// Why a mirror or a sync cannot go on.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A cluster refused a request.
    #[error(transparent)]
    Refused(Refusal),
    /// A cluster did not reply.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The state of a cluster, or its access control, does not allow it.
    #[error("{0}")]
    Stopped(String),
    /// The settings of a connection are invalid.
    #[error("{0}")]
    Settings(String),
}

/// One of the two clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The cluster that a mirror reads.
    Source,
    /// The cluster that a mirror writes.
    Target,
    /// The cluster that stores the state of a sync.
    Local,
    /// The other cluster of a sync.
    Site,
}

/// Whether to try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    Always,
    /// Like `Always`. Another process does the work meanwhile.
    AfterLock,
    /// Only in a new attempt, which inspects both collections first.
    NewAttempt,
    /// Only if the mirror has worked before in this process. At the start, the cause is probably a mistake.
    AfterStart,
    Never,
}

/// An error that ended an attempt.
#[derive(Debug)]
pub struct Problem {
    pub(crate) side: Side,
    pub(crate) retry: Retry,
    /// Its message names the side.
    pub error: Box<Error>,
}

impl Side {
    pub(crate) fn problem(self, retry: Retry, message: &str) -> Problem {
        self.labeled(retry, Error::Stopped(message.to_owned()))
    }

    /// Classifies a request that failed.
    pub(crate) fn failed(self, error: ClientError) -> Problem {
        let (retry, error) = match error {
            ClientError::Refused(refused) if refused.code == Code::Exists => {
                let message = format!(
                    "stopped to keep data: {}. `odgm mirror --check` lists the differences. Save such objects. \
                     Then use --overwrite, or delete them unless the target is a standby",
                    refused.message
                );
                (Retry::Never, Error::Stopped(message))
            }
            ClientError::Refused(refused) => {
                let retry = match refused.code {
                    Code::NoCollection if self != Side::Target => Retry::AfterStart,
                    Code::NoCollection | Code::Compacted | Code::WrongPartition => Retry::Always,
                    Code::Conflict | Code::Internal => Retry::Always,
                    code if code.retry() => Retry::Always,
                    _ => Retry::Never,
                };
                (retry, Error::Refused(refused))
            }
            // An attempt sends many requests, so the user cannot repeat it with one request id.
            ClientError::Unknown { waited, last, .. } => (
                Retry::Always,
                Error::Unreachable(ClientError::Unknown { waited, last, rid: None }.to_string()),
            ),
            other => (Retry::Always, Error::Unreachable(other.to_string())),
        };
        self.labeled(retry, error)
    }

    /// Classifies a session that could not be opened.
    pub fn not_connected(self, error: Error) -> Problem {
        let retry = if matches!(error, Error::Unreachable(_)) { Retry::Always } else { Retry::AfterStart };
        self.labeled(retry, error)
    }

    fn labeled(self, retry: Retry, mut error: Error) -> Problem {
        let (Error::Refused(Refusal { message, .. })
        | Error::Unreachable(message)
        | Error::Stopped(message)
        | Error::Settings(message)) = &mut error;
        *message = format!("{}: {message}", self.name());
        Problem { side: self, retry, error: Box::new(error) }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Side::Source => "source",
            Side::Target => "target",
            Side::Local => "local",
            Side::Site => "site",
        }
    }

    pub(crate) fn command(self) -> &'static str {
        if matches!(self, Side::Source | Side::Target) { "mirror" } else { "sync" }
    }
}

/// Attributes the error of a request to a cluster.
pub(crate) trait At<T> {
    fn at(self, side: Side) -> Result<T, Problem>;
}

impl<T> At<T> for Result<T, ClientError> {
    fn at(self, side: Side) -> Result<T, Problem> {
        self.map_err(|error| side.failed(error))
    }
}
