//! Outgoing messages for a peer: a bounded queue per class, and the scheduling between classes.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use super::frame::FRAME_BYTES;
use super::queue::{Line, Queue};
use super::window::Window;
use super::{Class, Kind, Message, PeerId};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Every fourth frame carries bulk traffic while log entries are also queued.
const BULK_TURN: u32 = 4;

/// The classes of one sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Control messages, which never wait for other classes.
    Control,
    /// Log and bulk messages, which share one window.
    Data,
}

impl Lane {
    pub(super) fn of(class: Class) -> Lane {
        match class {
            Class::Control => Lane::Control,
            Class::Log | Class::Bulk => Lane::Data,
        }
    }
}

/// The queues of one sender.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) to: PeerId,
    state: Mutex<State>,
    /// Wakes the sender.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Indexed by class.
    pub(super) queues: [Queue; 3],
    /// The send window of [`Lane::Data`].
    window: Window,
    /// Number of frames sent.
    pub(super) frames: u32,
    /// The sender is waiting for the window rather than for messages.
    held: bool,
    /// The sender is waiting for messages and has not been woken yet.
    rests: bool,
    closed: bool,
}

/// What a sender does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send(Class, Vec<Message>),
    /// Wait until a message is queued.
    Rest,
    /// Wait for an acknowledgement of the data in flight, at most this long.
    Hold(Duration),
    End,
}

impl Outbox {
    pub(super) fn new(to: PeerId) -> Self {
        Outbox { to, state: Mutex::default(), changed: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    pub(super) fn push(&self, class: Class, line: Line, message: Message, limit: usize) -> Result<()> {
        let mut state = self.lock();
        if state.closed {
            return Err(Error::Unreachable(self.to.0));
        }
        state.queues[class as usize].push(line, message, limit)?;
        let rests = std::mem::take(&mut state.rests);
        drop(state);
        if rests {
            self.changed.notify_one();
        }
        Ok(())
    }

    pub(super) fn taken(&self, number: u64, now: Duration) {
        let mut state = self.lock();
        state.window.taken(number, now);
        let held = std::mem::take(&mut state.held);
        drop(state);
        if held {
            self.changed.notify_one();
        }
    }

    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.queues = Default::default();
        drop(state);
        self.changed.notify_one();
    }
}

impl State {
    /// Returns the sender's next step. `parts` is whether the peer supports messages in parts, and
    /// `frame_bytes` is the maximum frame size.
    pub(super) fn next(&mut self, lane: Lane, parts: bool, frame_bytes: usize, now: Duration) -> Step {
        self.held = false;
        if self.closed {
            return Step::End;
        }
        let Some(class) = self.class() else {
            self.rests = true;
            return Step::Rest;
        };
        let windowed = parts && lane == Lane::Data;
        let available = if windowed { self.window.available(now) } else { Ok(usize::MAX) };
        let available = match available {
            Ok(available) => (available - FRAME_BYTES).min(frame_bytes),
            Err(until) => {
                self.held = true;
                return Step::Hold(until.saturating_sub(now));
            }
        };
        let mut messages = self.queues[class as usize].take(available, windowed);
        self.frames = self.frames.wrapping_add(1);
        if windowed {
            let bytes = FRAME_BYTES + messages.iter().map(Message::size).sum::<usize>();
            if let Some(number) = self.window.send(bytes, now) {
                messages.push(Message { kind: Kind::Mark, correlation: number, body: Bytes::new() });
            }
        }
        Step::Send(class, messages)
    }

    /// Picks the next class: the first with queued messages, or periodically the one after it.
    fn class(&self) -> Option<Class> {
        let mut waiting = Class::ALL.into_iter().filter(|class| !self.queues[*class as usize].is_empty());
        let first = waiting.next()?;
        waiting.next().filter(|_| self.frames.is_multiple_of(BULK_TURN)).or(Some(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::Kind;

    const NOW: Duration = Duration::from_secs(1);

    fn message(length: usize) -> Message {
        Message { kind: Kind::OneWay, correlation: 0, body: Bytes::from(vec![0; length]) }
    }

    fn push(outbox: &Outbox, class: Class, length: usize) -> Result<()> {
        outbox.push(class, Line::Flow(0), message(length), 100)
    }

    fn class(step: Step) -> Class {
        let Step::Send(class, _) = step else { panic!("{step:?}") };
        class
    }

    #[test]
    fn full_queue_rejects_messages_without_affecting_other_classes() {
        let outbox = Outbox::new(PeerId(1));
        push(&outbox, Class::Log, 1_000).unwrap();
        assert_eq!(push(&outbox, Class::Log, 1), Err(Error::Full));
        push(&outbox, Class::Bulk, 1).unwrap();
        for _ in 0..2 {
            class(outbox.lock().next(Lane::Data, false, 256, NOW));
        }
        push(&outbox, Class::Log, 1).unwrap();
    }

    #[test]
    fn log_has_priority_over_bulk_without_starving_it() {
        let outbox = Outbox::new(PeerId(1));
        let mut bulk = 0;
        for _ in 0..4 * BULK_TURN {
            let _ = (push(&outbox, Class::Log, 200), push(&outbox, Class::Bulk, 200));
            bulk += u32::from(class(outbox.lock().next(Lane::Data, true, 256, NOW)) == Class::Bulk);
        }
        assert_eq!(bulk, 4);
    }

    #[test]
    fn data_in_flight_is_limited_by_peer_acknowledgements() {
        let outbox = Outbox::new(PeerId(1));
        outbox.push(Class::Log, Line::Flow(0), message(1 << 20), 100).unwrap();
        let step = || outbox.lock().next(Lane::Data, true, 1 << 20, NOW);
        let mut sent = Vec::new();
        while let Step::Send(_, messages) = step() {
            sent.extend(messages);
        }
        assert!(sent.iter().map(Message::size).sum::<usize>() < 30_000, "{}", sent.len());
        let mark = sent.iter().find(|message| message.kind == Kind::Mark).unwrap().correlation;
        assert!(matches!(step(), Step::Hold(_)));
        outbox.taken(mark, NOW);
        assert!(matches!(step(), Step::Send(..)));
    }

    #[test]
    fn closed_queue_rejects_messages() {
        let outbox = Outbox::new(PeerId(1));
        outbox.close();
        assert_eq!(push(&outbox, Class::Log, 1), Err(Error::Unreachable(1)));
        assert_eq!(outbox.lock().next(Lane::Data, true, 256, NOW), Step::End);
    }
}
