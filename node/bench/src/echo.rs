//! A bare echo server that measures the cost of zenoh alone: the receiving callback replies with the payload
//! of the query. With `stream=N` the payload is sent N times. With `publish=N` it is published N times and
//! then sent once as the reply.

use std::future::{Future, IntoFuture};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use odgm_transport::options::SessionOptions;
use odgm_transport::session::{Congestion, Priority, Sample};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};

use crate::error::Error;

/// Number of keys that the samples of a stream cycle through.
const KEYS: u64 = 10_000;

/// Returns the key prefix that the given server serves.
pub(super) fn key(server: usize) -> String {
    format!("odgm-echo/{server}")
}

/// Returns the key prefix on which the server of `key` publishes.
pub(super) fn published(key: &str) -> String {
    format!("published-{key}")
}

/// Serves until the process receives SIGTERM.
pub(crate) async fn serve(listen: &str, peers: Vec<String>, key: &str) -> Result<(), Error> {
    let options =
        SessionOptions { listen: vec![listen.to_owned()], connect: peers, ..SessionOptions::default() };
    let session = ZenohSession::open(&options, "echo").await.map_err(Error::Unreachable)?;
    let refused = |error: &dyn std::fmt::Display| Error::Failed(error.to_string());
    let (publisher, keys) = (session.clone(), published(key));
    let queryable = session
        .zenoh()
        .declare_queryable(format!("{key}/**"))
        .callback(move |query| {
            let count = |name| query.parameters().get(name).and_then(|count| count.parse::<u64>().ok());
            let (streamed, published) = (count("stream"), count("publish"));
            let payload = query.payload().cloned().unwrap_or_default();
            if streamed.is_none() && published.is_none() {
                let reply = pin!(query.reply(query.key_expr().clone(), payload).into_future());
                // zenoh replies complete on the first poll. The caller detects a lost reply.
                let _ = reply.poll(&mut Context::from_waker(Waker::noop()));
                return;
            }
            let (session, keys) = (publisher.clone(), keys.clone());
            // The caller consumes replies at its own pace, which must not block this receiving thread.
            std::thread::spawn(move || {
                let attachment = query.attachment().cloned();
                let base = query.key_expr().as_str().trim_end_matches("/**").to_owned();
                let time = session.zenoh().new_timestamp();
                for n in 0..streamed.unwrap_or_default() {
                    let key = format!("{base}/object-{}", n % KEYS);
                    let reply = query.reply(key, payload.clone()).attachment(attachment.clone());
                    // Fails if the caller has disconnected.
                    if !matches!(reply.timestamp(time).into_future().now_or_never(), Some(Ok(()))) {
                        return;
                    }
                }
                if let Some(count) = published {
                    let attachment = attachment.map(|bytes| Bytes::from(bytes.to_bytes().into_owned()));
                    publish(&session, &keys, &payload.to_bytes(), attachment, count);
                    let _ = query.reply(base, payload).into_future().now_or_never();
                }
            });
        })
        .await
        .map_err(|error| refused(&error))?;
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        .map_err(|error| refused(&error))?;
    terminate.recv().await;
    drop(queryable);
    Ok(())
}

/// Publishes `count` samples as fast as the links accept them.
fn publish(session: &Arc<ZenohSession>, keys: &str, payload: &[u8], attachment: Option<Bytes>, count: u64) {
    for n in 0..count {
        let Ok(key) = KeyExpr::try_from(format!("{keys}/object-{}", n % KEYS)) else { return };
        let sample = Sample {
            key,
            payload: Some(Bytes::copy_from_slice(payload)),
            encoding: String::new(),
            attachment: attachment.clone(),
            timestamp: None,
        };
        // A closed link drops the sample. The receiver counts what arrives.
        let _ = session.publish(sample, Priority::Data, Congestion::Block);
    }
}
