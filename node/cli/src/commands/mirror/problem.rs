//! Why an attempt ended: which cluster is concerned, and whether waiting can help.

use odgm_shard_client::ClientError;
use odgm_shard_protocol::protocol::{Code, Refusal};

use crate::output::Failure;

/// One of the two clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
    /// The two clusters of a sync.
    Local,
    Site,
}

/// Whether to try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Always,
    /// Only in a new attempt, which inspects both collections first.
    NewAttempt,
    /// Only if the mirror has worked before in this process. At the start, the cause is probably a mistake.
    AfterStart,
    Never,
}

#[derive(Debug)]
pub(super) struct Problem {
    pub(super) side: Side,
    pub(super) retry: Retry,
    /// Its message names the side.
    pub(super) failure: Box<Failure>,
}

impl Side {
    pub(super) fn problem(self, retry: Retry, message: &str) -> Problem {
        Problem { side: self, retry, failure: Box::new(Failure::Refused(self.label(message))) }
    }

    /// Classifies a request that failed.
    pub(super) fn failed(self, error: ClientError) -> Problem {
        let (retry, failure) = match error {
            ClientError::Refused(refused) if refused.code == Code::Exists => {
                let message = format!(
                    "stopped to keep data: {}. `odgm mirror --check` lists the differences. Save such objects. \
                     Then use --overwrite, or delete them unless the target is a standby",
                    refused.message
                );
                (Retry::Never, Failure::Refused(self.label(&message)))
            }
            ClientError::Refused(refused) => {
                let retry = match refused.code {
                    Code::NoCollection if self != Side::Target => Retry::AfterStart,
                    Code::NoCollection | Code::Compacted | Code::WrongPartition => Retry::Always,
                    Code::Conflict | Code::Internal => Retry::Always,
                    code if code.retry() => Retry::Always,
                    _ => Retry::Never,
                };
                let refused = Refusal { message: self.label(&refused.message), ..refused };
                (retry, ClientError::Refused(refused).into())
            }
            other => (Retry::Always, self.unreachable(&Failure::from(other).without_rid().to_string())),
        };
        Problem { side: self, retry, failure: Box::new(failure) }
    }

    /// Classifies a session that could not be opened.
    pub(super) fn not_connected(self, failure: Failure) -> Problem {
        let (retry, failure) = match failure {
            Failure::Unreachable(error) => (Retry::Always, self.unreachable(&error.to_string())),
            Failure::Refused(cause) => (Retry::AfterStart, Failure::Refused(self.label(&cause))),
            other => (Retry::AfterStart, Failure::Usage(self.label(&other.to_string()))),
        };
        Problem { side: self, retry, failure: Box::new(failure) }
    }

    fn unreachable(self, message: &str) -> Failure {
        // This variant prints its text without a prefix.
        Failure::Unreachable(odgm_transport::Error::Rejected(self.label(message)))
    }

    fn label(self, message: &str) -> String {
        format!("{}: {message}", self.name())
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Side::Source => "source",
            Side::Target => "target",
            Side::Local => "local",
            Side::Site => "site",
        }
    }

    pub(super) fn command(self) -> &'static str {
        if matches!(self, Side::Source | Side::Target) { "mirror" } else { "sync" }
    }
}

/// Attributes the error of a request to a cluster.
pub(super) trait At<T> {
    fn at(self, side: Side) -> Result<T, Problem>;
}

impl<T> At<T> for Result<T, ClientError> {
    fn at(self, side: Side) -> Result<T, Problem> {
        self.map_err(|error| side.failed(error))
    }
}
