//! Bodies in memory. A request body counts against its limit as it arrives, so a slow or unannounced one occupies
//! only what it has sent.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body as HttpBody, HttpBody as _};
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use hyper::body::{Frame, SizeHint};
use odgm_shard_client::SharedBuffer;
use odgm_shard_protocol::protocol::request::Body;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::containment::contain_future;

use super::error::{HttpError, Result};
use super::headers::{describe_body, invalid};
use super::seats::busy;

/// Maximum size of a request body: that of a transaction.
const BODY_BYTES: usize = 32 << 20;
/// Timeout for receiving a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Receives a body, which occupies `memory` for as long as its payload is in use.
pub(super) async fn receive(memory: &SharedBuffer, headers: &HeaderMap, body: HttpBody) -> Result<Body> {
    let described = describe_body(headers)?;
    let Ok(payload) = tokio::time::timeout(BODY_TIMEOUT, collect(memory, body)).await else {
        let error = HttpError::new(Code::Busy, format!("the body did not arrive within {BODY_TIMEOUT:?}"));
        return Err(error.with_status(StatusCode::REQUEST_TIMEOUT));
    };
    Ok(Body { payload: Some(payload?).filter(|payload| !payload.is_empty()), ..described })
}

async fn collect(memory: &SharedBuffer, body: HttpBody) -> Result<Bytes> {
    let check_size = |bytes: usize| {
        let too_large =
            || Refusal::new(Code::TooLarge, format!("the body exceeds the limit of {BODY_BYTES} bytes"));
        if bytes <= BODY_BYTES { Ok(()) } else { Err(too_large().with("limit", BODY_BYTES)) }
    };
    // What cannot fit is refused before the caller sends it.
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    check_size(announced)?;
    memory.try_reserve(announced).ok_or_else(|| busy("body_bytes"))?;
    let (mut payload, mut reserved, mut chunks) = (Vec::new(), Default::default(), body.into_data_stream());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| invalid("the body is incomplete or not validly chunked"))?;
        check_size(payload.len() + chunk.len())?;
        if !memory.try_grow(&mut reserved, payload.len() + chunk.len()) {
            return Err(busy("body_bytes"));
        }
        payload.extend_from_slice(&chunk);
    }
    Ok(reserved.attach(payload.into()))
}

/// A request body that tells whether it was read to its end. If not, its connection cannot be used again.
pub(super) struct Tracked {
    body: HttpBody,
    is_read: Arc<AtomicBool>,
}

impl Tracked {
    pub(super) fn wrap(body: &mut HttpBody) -> Arc<AtomicBool> {
        let is_read = Arc::new(AtomicBool::new(body.is_end_stream()));
        *body = HttpBody::new(Tracked { body: std::mem::take(body), is_read: is_read.clone() });
        is_read
    }
}

impl hyper::body::Body for Tracked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        self.is_read.store(frame.is_none(), Ordering::Relaxed);
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns a response body of `first` and `rest`. A panic in `rest` aborts the connection, so the caller cannot
/// mistake the response for complete.
pub(super) fn streamed(first: Bytes, rest: impl Stream<Item = Bytes> + Send + 'static) -> HttpBody {
    let rest = stream::try_unfold(Box::pin(rest), async |mut rest| {
        let next = contain_future(rest.next()).await?;
        Ok::<_, Refusal>(next.map(|piece| (piece, rest)))
    });
    HttpBody::from_stream(stream::iter([Ok(first)]).chain(rest))
}
