//! Presence tracking that tolerates lost events.
//!
//! Every watch also polls once per second, because query results are collected from the existing faces. Between
//! peers this causes no network traffic.
//!
//! Upstream cause: a declaration read from a transport that is being closed stays in the tables under a face that no
//! longer exists, and the removal of that token is never reported (`send_close` and `declare_token` in zenoh's
//! net/routing/dispatcher).

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use zenoh::Wait;
use zenoh::key_expr::OwnedKeyExpr;
use zenoh::pubsub::Subscriber;
use zenoh::sample::SampleKind;

use super::links::TransportGuard;
use crate::session::{Declaration, LivenessHandler};
use crate::unpoisoned::Unpoisoned;
use crate::zenoh::error::session_error;
use crate::{Error, KeyExpr, Result};

/// Interval at which a watch polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a poll. An incomplete result is discarded.
const POLL_TIMEOUT: Duration = Duration::from_millis(800);
/// Number of intervals after which a session without connections stops polling.
const POLLS_ALONE: u32 = 10;

/// Declares a watch that reports events as they arrive, plus any discrepancy that two consecutive polls
/// confirm.
pub(crate) fn watch(
    session: &zenoh::Session,
    links: Weak<TransportGuard>,
    key: &KeyExpr<'static>,
    handler: LivenessHandler,
) -> Result<Box<dyn Declaration>> {
    let runtime = tokio::runtime::Handle::try_current().map_err(|error| Error::Session(error.to_string()))?;
    let reporter = Arc::new(Reporter { handler, tokens: Mutex::default() });
    let telling = reporter.clone();
    let subscriber = session
        .liveliness()
        .declare_subscriber(key.clone())
        .history(true)
        .callback(move |sample| {
            telling.event(sample.key_expr().clone().into(), sample.kind() == SampleKind::Put)
        })
        .wait()
        .map_err(session_error)?;
    let looking = runtime.spawn(poll(session.clone(), links, key.clone(), reporter));
    Ok(Box::new(Watching { _subscriber: subscriber, _looking: AbortOnDropHandle::new(looking) }))
}

struct Watching {
    _subscriber: Subscriber<()>,
    _looking: AbortOnDropHandle<()>,
}

impl fmt::Debug for Watching {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watching")
    }
}

impl Declaration for Watching {}

async fn poll(
    session: zenoh::Session,
    links: Weak<TransportGuard>,
    key: KeyExpr<'static>,
    reporter: Arc<Reporter>,
) {
    let mut alone = 0;
    loop {
        let is_alone = links.upgrade().is_none_or(|links| links.transports().is_empty());
        alone = if is_alone { POLLS_ALONE.min(alone + 1) } else { 0 };
        if alone < POLLS_ALONE
            && let Some(found) = ask(&session, &key).await
        {
            reporter.compare(&found);
        }
        crate::uptime::pause(POLL_INTERVAL).await;
    }
}

/// Returns the current tokens, or `None` if the result is incomplete.
async fn ask(session: &zenoh::Session, key: &KeyExpr<'static>) -> Option<HashSet<OwnedKeyExpr>> {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let answered = session.liveliness().get(key.clone()).timeout(POLL_TIMEOUT).callback(move |reply| {
        let token = reply.into_result().map(|sample| sample.key_expr().clone().into());
        // Fails only if the receiving future was dropped.
        let _ = sender.send(token.ok());
    });
    answered.await.ok()?;
    let mut found = HashSet::new();
    while let Some(token) = receiver.recv().await {
        found.insert(token?);
    }
    Some(found)
}

/// The handler and the tokens reported to it.
struct Reporter {
    handler: LivenessHandler,
    tokens: Mutex<Tokens>,
}

impl Reporter {
    fn event(&self, token: OwnedKeyExpr, alive: bool) {
        let mut tokens = self.tokens.lock().unpoisoned();
        // Call the handler under the lock, so that it sees changes in order.
        if tokens.event(&token, alive) {
            (self.handler)(token.into(), alive);
        }
    }

    fn compare(&self, found: &HashSet<OwnedKeyExpr>) {
        let mut tokens = self.tokens.lock().unpoisoned();
        for (token, alive) in tokens.compare(found) {
            tracing::warn!(%token, alive, "zenoh did not report a presence change");
            (self.handler)(token.into(), alive);
        }
    }
}

/// The live tokens. Events apply immediately; a poll result applies only when two consecutive polls agree,
/// because an event may overtake the reply to a poll.
#[derive(Debug, Default)]
struct Tokens {
    alive: HashSet<OwnedKeyExpr>,
    /// Tokens whose state the last poll contradicted, with no event since.
    doubted: HashSet<OwnedKeyExpr>,
}

impl Tokens {
    /// Records an event and returns whether it changed the state.
    fn event(&mut self, token: &OwnedKeyExpr, alive: bool) -> bool {
        self.doubted.remove(token);
        match alive {
            true => self.alive.insert(token.clone()),
            false => self.alive.remove(token),
        }
    }

    /// Records a poll result and returns the changes that events missed.
    fn compare(&mut self, found: &HashSet<OwnedKeyExpr>) -> Vec<(OwnedKeyExpr, bool)> {
        let other: HashSet<_> = self.alive.symmetric_difference(found).cloned().collect();
        let (wrong, doubted): (HashSet<_>, _) =
            other.into_iter().partition(|token| self.doubted.contains(token));
        self.doubted = doubted;
        wrong
            .into_iter()
            .map(|token| {
                let alive = found.contains(&token);
                self.event(&token, alive);
                (token, alive)
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> OwnedKeyExpr {
        OwnedKeyExpr::try_from(name.to_owned()).unwrap()
    }

    fn keys(names: &[&str]) -> HashSet<OwnedKeyExpr> {
        names.iter().map(|name| key(name)).collect()
    }

    #[test]
    fn event_is_reported_once() {
        let mut tokens = Tokens::default();
        assert!(tokens.event(&key("a"), true));
        assert!(!tokens.event(&key("a"), true));
        assert!(tokens.event(&key("a"), false));
        assert!(!tokens.event(&key("a"), false));
    }

    #[test]
    fn change_found_by_two_polls_is_reported_once() {
        let mut tokens = Tokens::default();
        tokens.event(&key("gone"), true);
        assert_eq!(tokens.compare(&keys(&["new"])), []);
        let mut changes = tokens.compare(&keys(&["new"]));
        changes.sort_by_key(|(_, alive)| *alive);
        assert_eq!(changes, [(key("gone"), false), (key("new"), true)]);
        assert_eq!(tokens.compare(&keys(&["new"])), []);
        assert_eq!(tokens.compare(&keys(&["new"])), []);
    }

    #[test]
    fn poll_overtaken_by_an_event_changes_nothing() {
        let mut tokens = Tokens::default();
        tokens.event(&key("a"), true);
        assert_eq!(tokens.compare(&keys(&[])), []);
        // The removal event was in flight, and then the token reappeared.
        tokens.event(&key("a"), false);
        tokens.event(&key("a"), true);
        assert_eq!(tokens.compare(&keys(&[])), []);
        assert_eq!(tokens.compare(&keys(&["a"])), []);
        assert_eq!(tokens.compare(&keys(&[])), []);
    }
}
