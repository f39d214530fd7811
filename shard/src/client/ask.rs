//! Retries a request until its outcome is known.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use odgm_transport::session::{Call, Sample};

use super::permissions::Action;
use super::{ClientError, GridClient, Result};
use crate::object::CollectionName;
use crate::protocol::reply::{Answer, decode};
use crate::protocol::{Code, Effect, Refusal};

/// Initial delay between retries.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum delay between retries.
const LONGEST_PAUSE: Duration = Duration::from_millis(400);
/// Number of retries for a refusal that is "final only after a repeat".
const REPEATS: u32 = 3;

/// The effect of a retry after the nodes have forgotten the request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    /// The retry has no harmful effect.
    Harmless,
    /// The change runs again.
    Once,
}

/// A request and its retry policy.
#[derive(Debug, Clone)]
pub(super) struct Question {
    pub(super) call: Call,
    /// The collection whose `@meta` is queried if there is no reply.
    pub(super) collection: Option<CollectionName>,
    pub(super) rid: Option<String>,
    /// Whether the request may have changed something even if there is no reply.
    pub(super) changes: bool,
    pub(super) repeats: Repeats,
}

/// The outcome of one attempt.
enum Attempt {
    Answered(Box<Sample>),
    Refused(Refusal),
    Nothing,
}

impl GridClient {
    /// Retries a request until its outcome is known, the deadline passes, or the nodes may have forgotten its
    /// id.
    pub(super) async fn ask(&self, question: &Question) -> Result<Sample> {
        let key = &question.call.key;
        if let Some(forbidden) = self.permissions.refusal(Action::Query, key).await {
            return Err(ClientError::Refused(forbidden));
        }
        let start = Instant::now();
        let mut timeout = self.options.deadline;
        if question.changes && question.repeats == Repeats::Once {
            timeout = timeout.min(self.remembered());
        }
        let deadline = start + timeout;
        let (mut last, mut unknown, mut pause, mut repeats) = (None, false, PAUSE, 0);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let mut call = question.call.clone();
            call.timeout = left.min(question.call.timeout);
            match self.attempt(call).await? {
                Attempt::Answered(sample) => return Ok(*sample),
                Attempt::Refused(refused) => {
                    unknown |= refused.code.applied() == Effect::Unknown && question.changes;
                    match refused.code {
                        Code::NotLeader | Code::Busy | Code::Unavailable | Code::Timeout => {}
                        Code::NoCollection | Code::ReadOnly | Code::Quota if repeats < REPEATS => {
                            repeats += 1
                        }
                        Code::Internal if unknown => {
                            last = Some(refused);
                            break;
                        }
                        _ => {
                            if let (Some(collection), Code::WrongPartition | Code::NoCollection) =
                                (&question.collection, refused.code)
                            {
                                self.forget(collection);
                            }
                            return Err(ClientError::Refused(refused));
                        }
                    }
                    last = Some(refused);
                }
                Attempt::Nothing => {
                    unknown |= question.changes;
                    if let Some(forbidden) = self.permissions.current_refusal(Action::Query, key).await {
                        // A change may have been applied just before the permission was revoked.
                        return Err(match unknown {
                            true => ClientError::Unknown {
                                waited: start.elapsed(),
                                last: Some(forbidden),
                                rid: None,
                            },
                            false => ClientError::Refused(forbidden),
                        });
                    }
                    if let Some(refused) = self.is_gone(question, deadline).await {
                        repeats += 1;
                        if repeats >= REPEATS {
                            return Err(ClientError::Refused(refused));
                        }
                    }
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            tokio::time::sleep(pause.min(left)).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        match last {
            // Every attempt got a reply, and every reply said that nothing was applied.
            Some(refused) if !unknown && question.changes => Err(ClientError::Refused(refused)),
            last => Err(ClientError::Unknown { waited: start.elapsed(), last, rid: question.rid.clone() }),
        }
    }

    /// Returns how long a request may be retried with the same id. A quarter of the nodes' window is reserved
    /// for the last retry, which may be in flight for a while.
    fn remembered(&self) -> Duration {
        Duration::from_millis(self.rid_window_ms.load(Ordering::Relaxed)).mul_f64(0.75)
    }

    async fn attempt(&self, call: Call) -> Result<Attempt> {
        let parameters = call.parameters.clone();
        let mut replies = self.session.call(call)?;
        let mut worst: Option<Refusal> = None;
        while let Some(reply) = replies.next().await {
            match decode(reply) {
                Answer::Sample(sample) => return Ok(Attempt::Answered(Box::new(sample))),
                Answer::Refused(refused) if !refused.answers(&parameters) => {
                    tracing::debug!(%refused, "ignoring a refusal meant for another request");
                }
                Answer::Refused(refused)
                    if worst.as_ref().is_none_or(|worst| weight(worst) < weight(&refused)) =>
                {
                    worst = Some(refused);
                }
                Answer::Refused(_) | Answer::End(_) | Answer::Foreign(_) => {}
            }
        }
        Ok(worst.map_or(Attempt::Nothing, Attempt::Refused))
    }

    /// Returns the `NO_COLLECTION` refusal if a missing collection explains the lack of a reply.
    async fn is_gone(&self, question: &Question, deadline: Instant) -> Option<Refusal> {
        let collection = question.collection.as_ref()?;
        let left = deadline.saturating_duration_since(Instant::now());
        let call = self.meta_call(collection, left.min(Duration::from_secs(1)));
        match self.attempt(call).await {
            Ok(Attempt::Refused(refused)) if refused.code == Code::NoCollection => {
                self.forget(collection);
                Some(refused)
            }
            _ => None,
        }
    }

    pub(super) fn meta_call(&self, collection: &CollectionName, timeout: Duration) -> Call {
        let mut call = self.call(self.options.keys.meta(collection), &[]);
        call.timeout = timeout;
        call
    }
}

/// Ranks refusals: one from the state machine ranks highest, then one with an unknown outcome.
fn weight(refused: &Refusal) -> u8 {
    match refused.code {
        Code::NotLeader => 0,
        Code::Busy | Code::NoCollection | Code::ReadOnly | Code::Quota => 1,
        code if code.applied() == Effect::Unknown => 2,
        _ => 3,
    }
}
