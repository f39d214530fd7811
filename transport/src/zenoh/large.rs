//! Large samples that may be lost. Each link sends its copy in a thread of its own (zenoh's `BlockFirst`), so that a slow
//! receiver gets it too and does not delay the others.
//!
//! A link that still sends one large sample loses the next. So the publisher waits until all links have sent it, for as long
//! as a usual link needs. That keeps the order too, since later samples have a lower priority. Before a large sample there is
//! a pause, so that the samples before it are sent first.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::bandwidth::time_for;
use crate::session::Sample;
use crate::unpoisoned::Unpoisoned;

/// From this size on a sample is large: zenoh's own queue has room for one that is smaller.
const LARGE: usize = 256 << 10;
/// What a receiver needs to get each of many large samples; half of it is the reserve of a busy machine.
const USUAL_BITS_PER_SECOND: u64 = 50_000_000;
/// For what was published before to leave the queue.
const PAUSE: Duration = Duration::from_millis(10);

/// Sends one after the other.
pub(super) struct LargeSamples {
    started: Instant,
    /// When the last small sample was published, in ms since the start.
    small_ms: AtomicU64,
    sending: Mutex<()>,
}

/// While it is held no other large sample is published.
pub(super) struct Turn<'a> {
    _sending: MutexGuard<'a, ()>,
    /// Ends when the last link has the sample.
    taken: Receiver<Infallible>,
    patience: Duration,
}

impl Turn<'_> {
    /// Waits, once the sample is sent, until all links have it or the time for that is over.
    pub(super) fn end(self) {
        let _ = self.taken.recv_timeout(self.patience);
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
    pub(super) fn new() -> Self {
        LargeSamples { started: Instant::now(), small_ms: AtomicU64::new(0), sending: Mutex::new(()) }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Waits for the turn of a large sample; `None` for a small one.
    pub(super) fn turn(&self, sample: &mut Sample) -> Option<Turn<'_>> {
        let size = sample.size();
        if size < LARGE {
            self.small_ms.store(self.now_ms(), Ordering::Relaxed);
            return None;
        }
        let payload = sample.payload.take()?;
        let turn = self.sending.lock().unpoisoned();
        let (sending, taken) = channel();
        if self.now_ms() <= self.small_ms.load(Ordering::Relaxed) + PAUSE.as_millis() as u64 {
            // Nothing comes before the time is over.
            let _ = taken.recv_timeout(PAUSE);
        }
        sample.payload = Some(Bytes::from_owner(Payload { bytes: payload, _sending: sending }));
        Some(Turn { _sending: turn, taken, patience: time_for(size, USUAL_BITS_PER_SECOND) })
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
    fn a_turn_ends_when_the_sample_is_taken_or_its_time_is_over() {
        let samples = LargeSamples::new();
        let (mut held, mut taken) = (sample(1_000_000), sample(1_000_000));
        let begun = Instant::now();
        samples.turn(&mut held).unwrap().end();
        assert!(begun.elapsed() >= Duration::from_millis(160), "it is held for the whole time");
        let turn = samples.turn(&mut taken).unwrap();
        assert_eq!(taken, sample(1_000_000));
        drop(taken);
        assert!(turn.taken.recv().is_err(), "it is taken");
        drop(turn);
        assert!(samples.turn(&mut sample(1000)).is_none());
    }
}
