//! Decides whether and when a failed attempt is retried. `tests/retries.json` has the cases, which the Python package
//! must pass too.

use std::time::{Duration, Instant};

use odgm_shard_protocol::protocol::{Code, Effect, Refusal};

use super::{ClientError, Result};

/// Initial and maximum delay between attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(400));
/// Number of retries under [`Verdict::Confirm`].
const CONFIRMATIONS: u32 = 3;

/// The retries of one request.
#[derive(Debug)]
pub struct Retry {
    kind: Kind,
    since: Instant,
    timeout: Duration,
    rid: Option<String>,
    pause: Duration,
    confirmations: u32,
    /// Whether an attempt may have taken effect.
    is_unknown: bool,
    last: Option<Refusal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Change,
    /// Each attempt is a whole call of the client, with retries of its own.
    Copy,
}

enum Verdict {
    /// Retry until the timeout.
    Retry,
    /// Retry, and start the timeout again.
    Throttled,
    /// Retry a few times, because another replica may reply differently.
    Confirm,
    /// Stop. The outcome stays unknown if any attempt may have taken effect.
    Stop,
    /// The refusal is the outcome.
    Final,
}

fn verdict(kind: Kind, refusal: &Refusal) -> Verdict {
    let is_rate_limit = refusal.name() == Code::Busy.name() && refusal.facts.contains_key("limit");
    match (refusal.code, kind) {
        (_, Kind::Copy) if is_rate_limit => Verdict::Throttled,
        (Code::NotLeader | Code::Busy | Code::Unavailable | Code::Timeout, _) => Verdict::Retry,
        (Code::NoCollection | Code::ReadOnly | Code::Quota, Kind::Read | Kind::Change) => Verdict::Confirm,
        // An earlier attempt may have been applied before a repartition, or before a permission was revoked.
        (Code::Internal | Code::WrongPartition | Code::Forbidden, Kind::Change) => Verdict::Stop,
        _ => Verdict::Final,
    }
}

impl Retry {
    /// For calls of the client that are safe to repeat. They are retried during an outage of up to `max_outage`, and
    /// under a limit on the write rate indefinitely.
    pub fn copy(max_outage: Duration) -> Self {
        Retry { kind: Kind::Copy, ..Retry::read(max_outage) }
    }

    pub(crate) fn change(timeout: Duration, rid: Option<String>) -> Self {
        Retry { kind: Kind::Change, rid, ..Retry::read(timeout) }
    }

    pub(crate) fn read(timeout: Duration) -> Self {
        let (kind, since, pause) = (Kind::Read, Instant::now(), PAUSES.0);
        Retry { kind, since, timeout, rid: None, pause, confirmations: 0, is_unknown: false, last: None }
    }

    /// Repeats a call until it succeeds.
    ///
    /// # Errors
    /// Returns the first error that is not retried.
    pub async fn run<T>(mut self, call: impl AsyncFn() -> Result<T>) -> Result<T> {
        loop {
            match call().await {
                Ok(done) => return Ok(done),
                Err(error) => self.after_error(error).await?,
            }
        }
    }

    /// Returns the time until the timeout.
    pub(crate) fn left(&self) -> Duration {
        self.timeout.saturating_sub(self.since.elapsed())
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// Notes that an attempt got no reply.
    pub(crate) fn unanswered(&mut self) {
        self.is_unknown = true;
    }

    /// Like [`Retry::after`], for the error of a whole call.
    pub(crate) async fn after_error(&mut self, error: ClientError) -> Result<()> {
        match error {
            ClientError::Refused(refusal) => self.after(Some(refusal)).await,
            ClientError::Unknown { last, .. } => {
                self.unanswered();
                self.last.clone_from(&last);
                self.after(last.filter(|last| matches!(verdict(self.kind, last), Verdict::Throttled))).await
            }
            error => Err(error),
        }
    }

    /// Waits until the next attempt is due, or returns the error of the request. `refusal` is the reply to the last
    /// attempt, or the reason why it got none.
    pub(crate) async fn after(&mut self, refusal: Option<Refusal>) -> Result<()> {
        if let Some(refusal) = refusal {
            self.is_unknown |= refusal.code.applied() == Effect::Unknown;
            self.last = Some(refusal.clone());
            match verdict(self.kind, &refusal) {
                Verdict::Retry => {}
                Verdict::Throttled => self.since = Instant::now(),
                Verdict::Confirm if self.confirmations < CONFIRMATIONS => self.confirmations += 1,
                Verdict::Confirm | Verdict::Final => return Err(ClientError::Refused(refusal)),
                Verdict::Stop => return Err(self.give_up()),
            }
        }
        tokio::time::sleep(self.pause.min(self.left())).await;
        self.pause = (self.pause * 2).min(PAUSES.1);
        if self.left().is_zero() { Err(self.give_up()) } else { Ok(()) }
    }

    fn give_up(&mut self) -> ClientError {
        match self.last.take() {
            Some(refusal) if !self.is_unknown && self.kind != Kind::Read => ClientError::Refused(refusal),
            last => {
                // A login that lost its permission cannot repeat the request.
                let is_forbidden = last.as_ref().is_some_and(|last| last.code == Code::Forbidden);
                let rid = self.rid.take().filter(|_| !is_forbidden);
                ClientError::Unknown { waited: self.since.elapsed(), last, rid }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use odgm_transport::session::ErrorReply;

    use super::*;

    #[derive(Debug, serde::Deserialize)]
    struct Case {
        request: String,
        replies: Vec<String>,
        #[serde(default)]
        times_out: bool,
        later: Option<serde_json::Value>,
        then: String,
    }

    impl Case {
        fn refusal(&self, reply: &str) -> Option<Refusal> {
            let Some(later) = self.later.as_ref().filter(|later| later["code"] == reply) else {
                return Code::parse(reply).map(|code| Refusal::new(code, ""));
            };
            let reply = ErrorReply { payload: later.to_string().into(), encoding: String::new() };
            Some(Refusal::decode(&reply).unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_follow_the_shared_cases() {
        let cases: Vec<Case> = serde_json::from_str(include_str!("../tests/retries.json")).unwrap();
        let is_covered =
            |code: &Code| cases.iter().flat_map(|case| &case.replies).any(|it| it == code.name());
        assert!(Code::ALL.iter().all(is_covered));
        for case in cases {
            let kind = if case.request == "read" { Kind::Read } else { Kind::Change };
            let (mut retry, mut outcome) = (Retry { kind, ..Retry::read(Duration::MAX) }, Ok(()));
            for (number, reply) in (1..).zip(&case.replies) {
                assert_eq!(outcome, Ok(()), "{case:?}");
                if case.times_out && number == case.replies.len() {
                    retry.timeout = Duration::ZERO;
                }
                if reply == "none" {
                    retry.unanswered();
                }
                outcome = retry.after(case.refusal(reply)).await;
            }
            let then = match &outcome {
                Ok(()) => "retry",
                Err(ClientError::Refused(refusal)) => refusal.name(),
                Err(_) => "unknown",
            };
            assert_eq!(then, case.then, "{case:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_outlasts_a_limit_on_the_write_rate_but_not_an_outage() {
        let (max_outage, busy) = (Duration::from_secs(20), Refusal::new(Code::Busy, ""));
        let late = || Retry { since: Instant::now() - max_outage, ..Retry::copy(max_outage) };
        assert_eq!(late().after(Some(busy.clone().with("limit", 10))).await, Ok(()));
        assert_eq!(late().after(Some(busy.clone())).await, Err(ClientError::Refused(busy)));
    }
}
