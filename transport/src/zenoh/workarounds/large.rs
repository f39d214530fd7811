//! Large droppable samples. Each link sends its copy on its own thread (zenoh's `BlockFirst`), so a slow
//! receiver also gets the sample without delaying the others.
//!
//! A link that is still sending one large sample drops the next. The publisher therefore waits until all
//! links have sent it, for at most the time that a typical link needs. This also preserves order, since later
//! samples have a lower priority. A short pause before a large sample lets earlier samples go out first.
//!
//! Upstream cause: with `Drop`, zenoh gives up a fragmented sample after `max_wait_before_drop_fragments` (50 ms by
//! default), and with `Block` the slowest link delays the publisher. `BlockFirst` drops a sample if the link is still
//! busy with the previous one after `wait_before_drop` (1 ms), and does not report when a link has finished
//! (`internal_schedule` in zenoh-transport, unicast/universal/tx.rs).

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::bandwidth::{USUAL_BITS_PER_SECOND, time_for};
use crate::session::Sample;
use crate::unpoisoned::Unpoisoned;

/// Minimum size of a large sample. Smaller samples fit in zenoh's own queue.
const LARGE: usize = 256 << 10;
/// Time for earlier samples to leave the queue.
const PAUSE: Duration = Duration::from_millis(10);

/// Sends large samples one at a time.
pub(crate) struct LargeSamples {
    started: Instant,
    /// Time of the last small sample, in ms since `started`.
    small_ms: AtomicU64,
    sending: Mutex<()>,
}

/// A guard that prevents other large samples from being published.
pub(crate) struct Turn<'a> {
    _sending: MutexGuard<'a, ()>,
    /// Disconnects when the last link has taken the sample.
    taken: Receiver<Infallible>,
    timeout: Duration,
}

impl Turn<'_> {
    /// Waits, after the sample is sent, until all links have taken it or the timeout expires.
    pub(crate) fn end(self) {
        let _ = self.taken.recv_timeout(self.timeout);
    }
}

/// A payload that reports when its last copy is dropped.
struct Payload {
    bytes: Bytes,
    _sending: Sender<Infallible>,
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl LargeSamples {
    pub(crate) fn new() -> Self {
        LargeSamples { started: Instant::now(), small_ms: AtomicU64::new(0), sending: Mutex::new(()) }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Waits for the turn of a large sample. Returns `None` for a small one.
    pub(crate) fn turn(&self, sample: &mut Sample) -> Option<Turn<'_>> {
        let size = sample.size();
        if size < LARGE {
            self.small_ms.store(self.now_ms(), Ordering::Relaxed);
            return None;
        }
        let payload = sample.payload.take()?;
        let turn = self.sending.lock().unpoisoned();
        let (sending, taken) = channel();
        if self.now_ms() <= self.small_ms.load(Ordering::Relaxed) + PAUSE.as_millis() as u64 {
            // This only sleeps: nothing is ever sent on the channel.
            let _ = taken.recv_timeout(PAUSE);
        }
        sample.payload = Some(Bytes::from_owner(Payload { bytes: payload, _sending: sending }));
        Some(Turn { _sending: turn, taken, timeout: time_for(size, USUAL_BITS_PER_SECOND) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(bytes: usize) -> Sample {
        Sample {
            key: crate::KeyExpr::try_from("a").unwrap(),
            payload: Some(Bytes::from(vec![1; bytes])),
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        }
    }

    #[test]
    fn turn_ends_when_the_sample_is_consumed_or_times_out() {
        let samples = LargeSamples::new();
        let (mut held, mut taken) = (sample(1_000_000), sample(1_000_000));
        let begun = Instant::now();
        samples.turn(&mut held).unwrap().end();
        assert!(begun.elapsed() >= Duration::from_millis(160), "a held sample waits for the full timeout");
        let turn = samples.turn(&mut taken).unwrap();
        assert_eq!(taken, sample(1_000_000));
        drop(taken);
        assert!(turn.taken.recv().is_err(), "the sample was released");
        drop(turn);
        assert!(samples.turn(&mut sample(1000)).is_none());
    }
}
