//! The outcome of one query from a stock client to one node: a value, an error, or no reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::Call;
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};
use serde_json::Value;

/// The deciding reply: a value takes precedence over any error.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answer {
    /// The value.
    Value(Bytes),
    /// The error code.
    Refused(String),
    /// No reply; the outcome is unknown.
    Silence,
}

impl Answer {
    /// Returns the value as a number.
    pub(crate) fn number(&self) -> Option<u64> {
        match self {
            Answer::Value(value) => std::str::from_utf8(value).ok()?.parse().ok(),
            _ => None,
        }
    }

    /// Returns whether the reply is a value.
    pub(crate) fn is_value(&self) -> bool {
        matches!(self, Answer::Value(_))
    }
}

/// A client of one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    session: Arc<ZenohSession>,
}

impl Client {
    pub(crate) async fn connect(endpoint: &str) -> Self {
        let options = SessionOptions {
            connect_timeout: Some(Duration::from_secs(30)),
            ..SessionOptions::client(vec![endpoint.to_owned()])
        };
        Client { session: ZenohSession::open(&options, "test").await.unwrap() }
    }

    /// Sends one query and waits for at most `timeout`.
    pub(crate) async fn ask(
        &self,
        key: &str,
        parameters: &str,
        payload: Option<Bytes>,
        timeout: Duration,
    ) -> Answer {
        let mut call = Call::new(KeyExpr::try_from(key.to_owned()).unwrap(), timeout);
        call.parameters = parameters.to_owned();
        call.payload = payload;
        let session = self.session.clone();
        let Ok(Ok(mut replies)) = tokio::task::spawn_blocking(move || session.call(call)).await else {
            return Answer::Silence;
        };
        let mut answer = Answer::Silence;
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(sample) => answer = Answer::Value(sample.payload.unwrap_or_default()),
                Err(_) if answer.is_value() => {}
                Err(refusal) => {
                    let refusal: Value = serde_json::from_slice(&refusal.payload).unwrap();
                    answer = Answer::Refused(refusal["code"].as_str().unwrap().to_owned());
                }
            }
        }
        answer
    }

    /// Reads a key of partition 0 of `default`, linearizably.
    pub(crate) async fn get(&self, key: &str) -> Answer {
        self.ask(&format!("odgm/default/0/{key}"), "", None, Duration::from_secs(5)).await
    }

    /// Retries a put until it is acknowledged. Returns the number of attempts that were rejected or got no
    /// reply.
    pub(crate) async fn put(&self, key: &str, rid: &str, value: impl Into<Bytes>) -> u32 {
        let (key, parameters) = (format!("odgm/@cmd/default/0/{key}"), format!("op=put;rid={rid}"));
        let value = value.into();
        let mut repeats = 0;
        while !self.ask(&key, &parameters, Some(value.clone()), Duration::from_secs(3)).await.is_value() {
            repeats += 1;
            assert!(repeats < 10_000, "{key} is never acknowledged");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        repeats
    }
}

/// Reads a number from the environment, to scale a test run.
pub(crate) fn sized(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}
