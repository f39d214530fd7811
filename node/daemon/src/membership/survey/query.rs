//! A query to every process on a network.

use std::sync::Arc;
use std::time::Duration;

use odgm_transport::session::{Call, Sample};
use odgm_transport::{KeyExpr, Session};

pub(super) fn key(text: &str) -> anyhow::Result<KeyExpr<'static>> {
    KeyExpr::try_from(text.to_owned()).map_err(|error| anyhow::anyhow!("key {text:?}: {error}"))
}

/// Returns the replies that arrive in time, without errors.
pub(super) async fn ask_all(session: Arc<dyn Session>, selector: &str, timeout: Duration) -> Vec<Sample> {
    let (keys, parameters) = selector.split_once('?').unwrap_or((selector, ""));
    let (mut samples, Ok(keys)) = (Vec::new(), key(keys)) else { return Vec::new() };
    let call = Call { all: true, parameters: parameters.to_owned(), ..Call::new(keys, timeout) };
    // The call may block on a link.
    if let Ok(Ok(mut replies)) = tokio::task::spawn_blocking(move || session.call(call)).await {
        while let Some(reply) = replies.next().await {
            samples.extend(reply);
        }
    }
    samples
}
