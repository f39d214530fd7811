//! Contains the panics of one request: while it is decoded, or while a read is answered. Such a request has
//! changed nothing, so it gets `INTERNAL` and the node goes on.
//!
//! The state machine and Raft run in other tasks, and calls into storage and zenoh are marked as
//! [`fatal`]. Their panics are never contained.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unwind::{self, fatal};
use odgm_transport::session::{Query, Reply, Responder};
use uuid::Uuid;

pub use crate::planted::planted_panic;

/// The name of the counter of contained panics.
pub const PANICS: &str = "odgm_request_panics_total";

thread_local! {
    /// The id that links the replies to the log line of the panic in progress.
    static PANIC_ID: Cell<Option<Uuid>> = const { Cell::new(None) };
}

/// Runs a step of a request. A [`guarded`] query that `work` owns is answered if it panics.
///
/// # Errors
/// `INTERNAL` after a panic, which is logged and counted.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Refusal> {
    unwind::catch(work).map_err(|panic| {
        let id = PANIC_ID.take().unwrap_or_else(Uuid::new_v4);
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        tracing::error!(id = %id.simple(), panic = ?text, "internal error: a request panicked and was refused");
        metrics::counter!(PANICS).increment(1);
        refusal(id)
    })
}

/// Like [`contain`], for a future.
///
/// # Errors
/// As [`contain`].
pub async fn contain_future<T>(work: impl Future<Output = T>) -> Result<T, Refusal> {
    let mut work = pin!(work);
    poll_fn(|context| match contain(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(refused) => Poll::Ready(Err(refused)),
    })
    .await
}

/// Makes a query reply with `INTERNAL` if a contained panic drops it.
pub fn guarded(query: Query) -> Query {
    query.map_responder(|responder| Box::new(Guarded(Some(responder))))
}

fn refusal(id: Uuid) -> Refusal {
    let message = "the node failed to process this request; its log has the cause under this id";
    Refusal::new(Code::Internal, message).with_id(id.simple().to_string())
}

/// Holds the responder until the query is answered.
#[derive(Debug)]
struct Guarded(Option<Box<dyn Responder>>);

impl Responder for Guarded {
    fn respond(mut self: Box<Self>, reply: Reply) {
        fatal(|| self.0.take().map(|inner| inner.respond(reply)));
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.has_room(bytes))
    }

    fn send(&self, reply: Reply) -> odgm_transport::Result<()> {
        fatal(|| self.0.as_ref().map_or(Ok(()), |inner| inner.send(reply)))
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        if let Some(inner) = self.0.take().filter(|_| std::thread::panicking() && unwind::is_caught()) {
            let id = PANIC_ID.get().unwrap_or_else(Uuid::new_v4);
            PANIC_ID.set(Some(id));
            inner.respond(Err(refusal(id).encode()));
        }
    }
}
