//! The send window, which limits the bytes in flight to a peer so that a heartbeat never waits long behind
//! them.
//!
//! Bytes handed to zenoh can no longer be overtaken: they wait in zenoh's queue, in the sockets and in every
//! router on the path, and the next heartbeat waits behind them. The sender therefore inserts marks between
//! its frames, the receiver acknowledges each mark immediately, and the sender sends no more than the link
//! recently carried within [`WAIT`].

#[cfg(test)]
mod model;

use std::collections::VecDeque;
use std::time::Duration;

/// The minimum supported bandwidth between two nodes, in bytes per second: 10 Mbit/s.
pub const LEAST_RATE: u64 = 10_000_000 / 8;

/// How long a heartbeat may wait behind earlier data. Its round trip must fit in one interval (100 ms by
/// default), and data may be in flight in both directions.
const WAIT: Duration = Duration::from_millis(20);

/// Minimum window size: the bytes that the slowest link carries within [`WAIT`].
pub(super) const LEAST_BYTES: usize = (LEAST_RATE as usize * WAIT.as_millis() as usize) / 1000;

/// Number of full frames per window. While one is being acknowledged, the others keep the link busy.
pub(super) const FRAMES: usize = 4;

/// Maximum bytes queued along the path, however fast the link was. If the link suddenly drops to the minimum
/// rate, they delay heartbeats by 0.3 s, and no election starts within 0.4 s.
const MAX_QUEUED_BYTES: f64 = 393_216.0;

/// Minimum time that a measured rate is remembered; the maximum is twice this. On a busy machine,
/// acknowledgements are often late even though the link is as fast as before.
const MEMORY: Duration = Duration::from_millis(500);

/// Weight of one acknowledgement in the moving average [`Window::late`].
const SHARE: f64 = 0.125;

/// Time without an acknowledgement after which a mark is considered lost with its connection.
const LOST: Duration = Duration::from_millis(500);

/// Returns the transfer time of `bytes` over the slowest supported link when other messages use half of it.
pub fn longest_way(bytes: usize) -> Duration {
    Duration::from_secs_f64(2.0 * bytes as f64 / LEAST_RATE as f64)
}

/// The data in flight to one peer. All times come from one monotonic clock.
#[derive(Debug)]
pub(super) struct Window {
    /// Maximum bytes in flight.
    size: usize,
    sent: Sent,
    taken: Taken,
    /// Byte position of the last mark.
    marked: u64,
    /// Unacknowledged marks, oldest first.
    marks: VecDeque<Mark>,
    /// The shortest round-trip time observed, i.e. without any queueing.
    shortest: Duration,
    /// Recent extra delay of acknowledgements in seconds that is caused by busy machines rather than by the
    /// data in flight.
    late: f64,
    /// The highest rates since [`Window::turned`] and in the preceding period, in bytes per second.
    rates: [f64; 2],
    turned: Duration,
}

/// Total bytes sent, and the time of the last send.
#[derive(Debug, Clone, Copy, Default)]
struct Sent {
    bytes: u64,
    at: Duration,
}

/// Total bytes known to have arrived.
#[derive(Debug, Clone, Copy, Default)]
struct Taken {
    bytes: u64,
    /// When the last of them was sent.
    sent_at: Duration,
    /// When their arrival became known.
    known_at: Duration,
}

#[derive(Debug)]
struct Mark {
    /// The bytes sent, including the mark's frame.
    sent: Sent,
    /// The bytes known to have arrived when the mark was sent.
    taken: Taken,
}

impl Default for Window {
    fn default() -> Self {
        Window {
            size: LEAST_BYTES,
            sent: Sent::default(),
            taken: Taken::default(),
            marked: 0,
            marks: VecDeque::new(),
            shortest: Duration::MAX,
            late: 0.0,
            rates: [0.0; 2],
            turned: Duration::ZERO,
        }
    }
}

impl Window {
    /// Returns the maximum size of the next frame.
    ///
    /// # Errors
    /// If the window is full, returns the deadline for waiting for an acknowledgement.
    pub(super) fn available(&mut self, now: Duration) -> Result<usize, Duration> {
        let frame = self.size / FRAMES;
        // Only marked data can block the sender: its mark is either acknowledged or considered lost.
        let full = self.sent.bytes - self.taken.bytes > (self.size - frame) as u64;
        let Some(oldest) = self.marks.front().filter(|_| full) else { return Ok(frame) };
        let end = oldest.sent.at + LOST;
        if now < end {
            return Err(end);
        }
        self.marks.clear();
        self.taken = Taken { bytes: self.sent.bytes, sent_at: now, known_at: now };
        self.rates = [0.0; 2];
        self.size = LEAST_BYTES;
        Ok(self.size / FRAMES)
    }

    /// Records a frame that is about to be sent. Returns the number of the mark that it must carry, if any.
    pub(super) fn send(&mut self, bytes: usize, now: Duration) -> Option<u64> {
        if self.marks.is_empty() && now.saturating_sub(self.sent.at) > WAIT {
            // The small amount of unmarked data has arrived by now.
            self.taken = Taken { bytes: self.sent.bytes, sent_at: now, known_at: now };
        }
        self.sent = Sent { bytes: self.sent.bytes + bytes as u64, at: now };
        // Mark often enough that a full window always contains a mark.
        if self.sent.bytes - self.marked < (self.size / FRAMES) as u64 {
            return None;
        }
        self.marked = self.sent.bytes;
        self.marks.push_back(Mark { sent: self.sent, taken: self.taken });
        Some(self.marked)
    }

    /// Handles the acknowledgement of a mark, which covers all earlier data. Unknown numbers belong to an
    /// earlier connection.
    pub(super) fn taken(&mut self, number: u64, now: Duration) {
        let Some(at) = self.marks.iter().position(|mark| mark.sent.bytes == number) else { return };
        let Some(mark) = self.marks.drain(..=at).next_back() else { return };
        self.taken = Taken { bytes: number, sent_at: mark.sent.at, known_at: now };
        let took = now.saturating_sub(mark.sent.at);
        self.shortest = self.shortest.min(took);
        let (rate, shortest) = (self.rate(&mark, now), self.shortest.as_secs_f64());
        let passage = (mark.sent.bytes - mark.taken.bytes) as f64 / rate;
        let late = (took.as_secs_f64() - passage - shortest).max(0.0);
        self.late += (late - self.late) * SHARE;
        // The window is the data in transit plus the data allowed to queue. The latter grows with the
        // acknowledgement delay; otherwise a busy machine would send almost nothing over a fast link.
        let rate = rate.max(LEAST_RATE as f64);
        let waiting = rate * (WAIT.as_secs_f64() + self.late);
        self.size = ((rate * shortest + waiting.min(MAX_QUEUED_BYTES)) as usize).max(LEAST_BYTES);
    }

    /// Estimates the link rate as the highest rate among recent acknowledgements.
    fn rate(&mut self, mark: &Mark, now: Duration) -> f64 {
        // The delivery rate between two acknowledgements, where the second is for data sent after the first.
        // It is capped at the send rate, since delayed acknowledgements arrive in bursts.
        let came = now.saturating_sub(mark.taken.known_at);
        let went = mark.sent.at.saturating_sub(mark.taken.sent_at);
        let time = came.max(went).max(Duration::from_micros(1));
        let rate = (mark.sent.bytes - mark.taken.bytes) as f64 / time.as_secs_f64();
        let age = now.saturating_sub(self.turned);
        if age > MEMORY {
            let last = if age > MEMORY * 2 { 0.0 } else { self.rates[0] };
            (self.rates, self.turned) = ([0.0, last], now);
        }
        self.rates[0] = self.rates[0].max(rate);
        self.rates[0].max(self.rates[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturates a link with the given rate and latency for ten seconds. Returns the throughput, and the
    /// longest wait during the last second.
    fn fill(rate: f64, way: Duration) -> (f64, Duration) {
        let mut window = Window::default();
        let (mut now, end) = (Duration::ZERO, Duration::from_secs(10));
        let (mut free, mut carried, mut longest) = (Duration::ZERO, 0, Duration::ZERO);
        let mut answers = VecDeque::new();
        while now < end {
            if let Ok(bytes) = window.available(now) {
                let begun = free.max(now);
                free = begun + Duration::from_secs_f64(bytes as f64 / rate);
                carried += bytes;
                if now > end - Duration::from_secs(1) {
                    longest = longest.max(free - now);
                }
                if let Some(number) = window.send(bytes, now) {
                    answers.push_back((free + way, number));
                }
            } else {
                let (at, number) = answers.pop_front().expect("an acknowledgement is pending");
                now = now.max(at);
                window.taken(number, now);
            }
        }
        (carried as f64 / end.as_secs_f64(), longest)
    }

    #[test]
    fn slow_link_has_high_utilization_and_low_queueing_delay() {
        for (rate, way) in [(1.25e6, 1), (1.25e6, 10), (12.5e6, 1), (12.5e6, 40)] {
            let (carried, longest) = fill(rate, Duration::from_millis(way));
            assert!(carried > 0.9 * rate, "{carried} of {rate} bytes a second, {way} ms");
            assert!(longest < Duration::from_millis(50), "{longest:?} at {rate} bytes a second, {way} ms");
        }
    }

    #[test]
    fn fast_link_is_not_throttled() {
        let (carried, _) = fill(1.25e9, Duration::from_micros(500));
        assert!(carried > 3e8, "{carried} bytes a second");
    }

    #[test]
    fn late_replies_from_a_busy_machine_do_not_throttle_a_fast_link() {
        let mut window = Window::default();
        let (mut now, mut carried, mut answers) = (Duration::ZERO, 0, VecDeque::new());
        while now < Duration::from_secs(10) {
            if let Ok(bytes) = window.available(now) {
                carried += bytes;
                // Between 50 and 150 ms.
                let late = Duration::from_millis(50 + carried as u64 % 101);
                answers.extend(window.send(bytes, now).map(|number| (now + late, number)));
            } else {
                let (at, number) = answers.pop_front().expect("an acknowledgement is pending");
                now = now.max(at);
                window.taken(number, now);
            }
        }
        assert!(carried > 5_000_000, "{carried} bytes in 10 s");
    }

    #[test]
    fn lost_reply_stalls_the_link_only_briefly() {
        let mut window = Window::default();
        let mut now = Duration::from_secs(5);
        while window.available(now).is_ok() {
            window.send(LEAST_BYTES / FRAMES, now);
        }
        let until = window.available(now).unwrap_err();
        assert_eq!(until, now + LOST);
        now = until;
        assert_eq!(window.available(now), Ok(LEAST_BYTES / FRAMES));
        window.taken(12_345, now);
    }

    #[test]
    fn shrinking_window_does_not_wait_for_unmarked_data() {
        let mut window = Window::default();
        let mark = window.send(LEAST_BYTES, Duration::ZERO).unwrap();
        window.taken(mark, Duration::from_micros(100));
        let marks = [200_000, 150_000].map(|bytes| window.send(bytes, Duration::from_millis(1)).unwrap());
        assert_eq!(window.send(50_000, Duration::from_millis(1)), None);
        for (mark, seconds) in marks.into_iter().zip([3, 6]) {
            window.taken(mark, Duration::from_secs(seconds));
        }
        let available = window.available(Duration::from_secs(6));
        assert!(available.is_ok_and(|available| available < LEAST_BYTES), "{available:?}");
    }

    #[test]
    fn a_few_small_messages_do_not_make_a_slow_link_look_fast() {
        let mut window = Window::default();
        // 200 kB per second, with each message in flight for one millisecond.
        for at in 0..10_000 {
            if let Some(number) = window.send(200, Duration::from_millis(at)) {
                window.taken(number, Duration::from_millis(at + 1));
            }
            assert!(window.size < 2 * LEAST_BYTES, "{}", window.size);
        }
    }
}
