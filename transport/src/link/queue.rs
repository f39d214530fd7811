//! The send queue for one peer and class. Each flow has its own line, and lines are served round-robin, so a
//! large message delays only its own flow.

use std::collections::{HashMap, VecDeque};

use bytes::{BufMut, Bytes, BytesMut};

use super::frame::{FRAME_BYTES, MESSAGE_BYTES};
use super::window::{FRAMES, LEAST_BYTES};
use super::{Kind, Message};
use crate::{Error, Result};

/// Bytes taken from one line before moving on to the next.
const SHARE: usize = 4096;

/// Size of the largest message that is never split and can still be queued alongside a large one.
pub(super) const SMALL: usize = LEAST_BYTES / FRAMES - FRAME_BYTES;

/// An independently ordered sequence of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Line {
    /// The messages of a flow.
    Flow(u64),
    /// Small responses.
    Answers,
    /// A large response, by its correlation id.
    Answer(u64),
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The non-empty lines.
    lines: HashMap<Line, VecDeque<Waiting>>,
    /// The round-robin order of the lines.
    turns: VecDeque<Line>,
    bytes: usize,
    /// The number of the last message that was split.
    last: u32,
}

#[derive(Debug)]
struct Waiting {
    message: Message,
    /// Set once the first part has been sent.
    cut: Option<Cut>,
}

#[derive(Debug, Clone, Copy)]
struct Cut {
    number: u32,
    /// Bytes sent so far.
    sent: usize,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Queues a message at the end of its line.
    ///
    /// # Errors
    /// [`Error::Full`] if the message does not fit in the queue. Small messages may use twice the limit, so
    /// that a large message does not cause them to be rejected.
    pub(super) fn push(&mut self, line: Line, message: Message, limit: usize) -> Result<()> {
        let size = message.size();
        let limit = if size <= SMALL { limit.saturating_mul(2) } else { limit };
        if self.bytes > 0 && self.bytes + size > limit {
            return Err(Error::Full);
        }
        self.bytes += size;
        let waiting = self.lines.entry(line).or_default();
        if waiting.is_empty() {
            self.turns.push_back(line);
        }
        waiting.push_back(Waiting { message, cut: None });
        Ok(())
    }

    /// Returns the messages for the next frame: as many as fit in `available`, but at least one if any is queued.
    /// A larger message is split into parts, or sent alone if the peer does not support parts.
    pub(super) fn take(&mut self, available: usize, parts: bool) -> Vec<Message> {
        let (mut taken, mut left) = (Vec::new(), available);
        while let Some(line) = self.turns.front().copied() {
            let waiting = self.lines.get_mut(&line).expect("only non-empty lines are scheduled");
            let mut given = 0;
            while given < SHARE
                && let Some(first) = waiting.front_mut()
            {
                let size = first.message.size();
                if parts && (first.cut.is_some() || size > available) {
                    // Too little space for a part; the next frame starts with it.
                    if left < available / 2 {
                        return taken;
                    }
                    let cut = first.cut.get_or_insert_with(|| {
                        self.last = self.last.wrapping_add(1);
                        Cut { number: self.last, sent: 0 }
                    });
                    left = left.saturating_sub(next_part(&first.message, cut, left, &mut taken));
                    if cut.sent < first.message.body.len() {
                        break;
                    }
                    waiting.pop_front();
                    given = SHARE;
                } else if size > left && !taken.is_empty() {
                    return taken;
                } else if let Some(Waiting { message, cut: None }) = waiting.pop_front() {
                    taken.push(message);
                    left = left.saturating_sub(size);
                    given += size;
                }
                // The remainder of a message that was split for an earlier epoch of the peer is dropped if
                // the peer no longer supports parts.
                self.bytes -= size;
            }
            self.turns.pop_front();
            if waiting.is_empty() {
                self.lines.remove(&line);
            } else {
                self.turns.push_back(line);
            }
        }
        taken
    }

    /// Returns whether a request, or part of it, is still queued.
    pub(super) fn has(&self, line: Line, correlation: u64) -> bool {
        self.lines.get(&line).is_some_and(|waiting| waiting.iter().any(|one| one.asks(correlation)))
    }

    /// Withdraws the unsent portion of a request.
    pub(super) fn forget(&mut self, line: Line, correlation: u64) {
        let Some(waiting) = self.lines.get_mut(&line) else { return };
        let Some(at) = waiting.iter().position(|one| one.asks(correlation)) else { return };
        self.bytes -= waiting[at].message.size();
        if let Some(cut) = waiting[at].cut.take() {
            // Send an invalid part, so that the receiver drops the earlier ones.
            waiting[at].message = part(cut.number, waiting[at].message.body.len(), Bytes::new());
            self.bytes += waiting[at].message.size();
            return;
        }
        waiting.remove(at);
        if waiting.is_empty() {
            self.lines.remove(&line);
            self.turns.retain(|turn| *turn != line);
        }
    }
}

impl Waiting {
    fn asks(&self, correlation: u64) -> bool {
        self.message.kind == Kind::Request && self.message.correlation == correlation
    }
}

/// Adds the next part of a message, preceded by the announcement if it is the first. Returns the bytes used.
fn next_part(message: &Message, cut: &mut Cut, available: usize, taken: &mut Vec<Message>) -> usize {
    let mut size = MESSAGE_BYTES;
    if cut.sent == 0 {
        let mut head = BytesMut::with_capacity(MESSAGE_BYTES);
        head.put_u8(message.kind as u8);
        head.put_u64_le(message.correlation);
        head.put_u32_le(u32::try_from(message.body.len()).expect("a message is under its limit"));
        let large = Message { kind: Kind::Large, correlation: u64::from(cut.number), body: head.freeze() };
        size += large.size();
        taken.push(large);
    }
    let end = message.body.len().min(cut.sent + available.saturating_sub(size).max(1));
    taken.push(part(cut.number, cut.sent, message.body.slice(cut.sent..end)));
    size += end - cut.sent;
    cut.sent = end;
    size
}

fn part(number: u32, offset: usize, body: Bytes) -> Message {
    let offset = u64::try_from(offset).expect("a message is under its limit");
    Message { kind: Kind::Part, correlation: u64::from(number) << 32 | offset, body }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;

    fn message(correlation: u64, length: usize) -> Message {
        Message { kind: Kind::Request, correlation, body: Bytes::from(vec![correlation as u8; length]) }
    }

    fn frames(queue: &mut Queue, available: usize, parts: bool) -> Vec<Vec<(Kind, usize)>> {
        std::iter::from_fn(|| Some(queue.take(available, parts)).filter(|taken| !taken.is_empty()))
            .map(|taken| taken.iter().map(|message| (message.kind, message.body.len())).collect())
            .collect()
    }

    #[test]
    fn frame_is_filled_and_a_larger_message_is_sent_alone_without_fragmentation() {
        let mut queue = Queue::default();
        for length in [10, 10, 1_000, 10] {
            queue.push(Line::Flow(0), message(1, length), LIMIT).unwrap();
        }
        let whole =
            |lengths: &[usize]| lengths.iter().map(|length| (Kind::Request, *length)).collect::<Vec<_>>();
        assert_eq!(frames(&mut queue, 100, false), [whole(&[10, 10]), whole(&[1_000]), whole(&[10])]);
        assert!(queue.is_empty() && queue.bytes == 0 && queue.lines.is_empty());
    }

    #[test]
    fn full_queue_accepts_small_messages_alongside_a_large_one() {
        let mut queue = Queue::default();
        queue.push(Line::Flow(0), message(1, LIMIT), LIMIT).unwrap();
        assert_eq!(queue.push(Line::Flow(1), message(2, SMALL + 1), LIMIT), Err(Error::Full));
        queue.push(Line::Flow(1), message(3, 10), LIMIT).unwrap();
        while queue.push(Line::Flow(1), message(3, 10_000), LIMIT).is_ok() {}
        assert!(queue.bytes <= 2 * LIMIT);
    }

    #[test]
    fn small_message_overtakes_a_large_one_only_in_another_flow() {
        let mut queue = Queue::default();
        queue.push(Line::Flow(0), message(1, 1_000), LIMIT).unwrap();
        queue.push(Line::Flow(0), message(2, 10), LIMIT).unwrap();
        queue.push(Line::Flow(1), message(3, 10), LIMIT).unwrap();
        let mut order = Vec::new();
        while !queue.is_empty() {
            order.extend(queue.take(300, true).into_iter().filter(|taken| taken.kind == Kind::Request));
        }
        assert_eq!(order.iter().map(|taken| taken.correlation).collect::<Vec<_>>(), [3, 2]);
    }

    #[test]
    fn many_messages_of_one_flow_do_not_hold_up_another() {
        let mut queue = Queue::default();
        for _ in 0..100 {
            queue.push(Line::Flow(0), message(1, 5_000), LIMIT).unwrap();
        }
        queue.push(Line::Flow(1), message(2, 10), LIMIT).unwrap();
        let early: Vec<Message> = (0..2).flat_map(|_| queue.take(12_000, true)).collect();
        assert!(early.iter().any(|message| message.correlation == 2));
    }

    #[test]
    fn abandoned_request_is_not_sent_completely() {
        let mut queue = Queue::default();
        queue.push(Line::Flow(0), message(1, 1_000), LIMIT).unwrap();
        queue.push(Line::Flow(0), message(2, 1_000), LIMIT).unwrap();
        assert_eq!(queue.take(300, true).len(), 2);
        assert!(queue.has(Line::Flow(0), 1) && queue.has(Line::Flow(0), 2));
        queue.forget(Line::Flow(0), 1);
        queue.forget(Line::Flow(0), 2);
        assert!(!queue.has(Line::Flow(0), 1) && !queue.has(Line::Flow(0), 2));
        assert_eq!(frames(&mut queue, 300, true), [[(Kind::Part, 0)]]);
        assert_eq!(queue.bytes, 0);
    }
}
