//! Locks and claims for a gateway. A long wait is sent as a series of short ones, so that it outlasts a change of
//! leader and the window of request ids, and ends soon after its caller has left.

use std::time::Duration;

use odgm_shard_protocol::protocol::parameters::{self, MAX_TIMEOUT};
use odgm_shard_protocol::protocol::{Body, Code, command};
use odgm_transport::session::Sample;
use tokio::time::Instant;

use super::raw::RawRequest;
use super::{ClientError, GridClient, Result, wire};

/// The longest wait of one request.
const SLICE: Duration = Duration::from_secs(5);

impl RawRequest {
    /// Returns how long the request waits for a lock or a claim. `None` if it does not, or its `wait` is invalid.
    pub fn waiting_time(&self) -> Option<Duration> {
        let given = |name: &str| self.parameters.get(name).map(|text| parameters::duration(text));
        let wait = match self.parameters.get("op")?.as_str() {
            "lock" => given("wait").or_else(|| given("timeout")).unwrap_or(Some(command::LOCK_WAIT)),
            "claim" | "peek" => given("wait")?,
            _ => None,
        };
        wait.filter(|wait| *wait <= MAX_TIMEOUT)
    }

    fn with(mut self, name: &str, value: String) -> Self {
        self.parameters.insert(name.to_owned(), value);
        self
    }
}

impl GridClient {
    /// Sends a request until its outcome is known. Its `timeout` and `wait` extend the client's timeouts. A lock
    /// without a `rid` gives up its place when it is refused, or when this future is dropped.
    ///
    /// # Errors
    /// Fails if the cluster refuses the request or does not reply before the deadline.
    pub async fn send_raw(&self, request: RawRequest) -> Result<Sample> {
        match request.waiting_time() {
            Some(wait) => Box::pin(self.wait_raw(request, wait)).await,
            None => self.send_raw_once(request).await,
        }
    }

    /// Repeats a lock or a claim until it succeeds or `wait` has passed.
    async fn wait_raw(&self, request: RawRequest, wait: Duration) -> Result<Sample> {
        let until = Instant::now() + wait;
        let is_lock = request.parameters.get("op").is_some_and(|op| op == "lock");
        // A caller with a request id of its own can repeat the request, so it keeps its place in the queue.
        let is_anonymous = !request.parameters.contains_key("rid");
        let request = if is_anonymous { request.with("rid", wire::generated_rid()) } else { request };
        let mut place = Place((!is_lock || is_anonymous).then(|| (self.clone(), request.clone())));
        let (mut is_waiting, pending) = (false, if is_lock { Code::Locked } else { Code::NotFound });
        loop {
            let longest = SLICE.min(self.remembered() / 2);
            let slice = until.saturating_duration_since(Instant::now()).min(longest).as_millis();
            let error = match self.send_raw_once(request.clone().with("wait", format!("{slice}ms"))).await {
                Ok(granted) => {
                    place.0 = None;
                    return Ok(granted);
                }
                Err(error) => error,
            };
            let is_pending = error.code() == Some(pending);
            let is_outage = error.is_temporary();
            is_waiting |= is_pending;
            let has_time = Instant::now() + Duration::from_millis(1) < until;
            // The last request of an anonymous caller does not wait, which gives up its place.
            let must_leave = is_pending && is_lock && place.0.is_some() && slice > 0;
            if !(must_leave || has_time && (is_pending || is_waiting && is_outage)) {
                if !is_waiting && matches!(error, ClientError::Refused(_)) || is_pending {
                    place.0 = None;
                }
                return Err(error);
            }
        }
    }
}

/// Gives up a place in the queue of a lock when it is dropped, or releases the lock if it was granted meanwhile.
/// Withdraws a waiting claim.
struct Place(Option<(GridClient, RawRequest)>);

impl Drop for Place {
    fn drop(&mut self) {
        let Some((client, request)) = self.0.take() else { return };
        let owner = client.clone();
        owner.in_background(async move {
            if request.parameters.get("op").is_some_and(|op| op != "lock") {
                let mut peek = RawRequest { body: Body::default(), ..request };
                peek.parameters.retain(|name, _| name == "rid");
                return drop(client.send_raw_once(peek.with("op", "peek".into())).await);
            }
            // After a failure, the place or the lock expires.
            let Ok(granted) = client.send_raw_once(request.clone().with("wait", "0".into())).await else {
                return;
            };
            let token = String::from_utf8_lossy(&granted.payload.unwrap_or_default()).into_owned();
            let release = RawRequest { parameters: Default::default(), body: Body::default(), ..request };
            let _ = client.send_raw_once(release.with("op", "delete".into()).with("if_created", token)).await;
        });
    }
}
