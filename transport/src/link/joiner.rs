//! Reassembles large messages from their parts. If a part is missing, duplicated or out of order, the entire
//! message is dropped.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bytes::{Buf, Bytes, BytesMut};

use super::frame::{FRAME_VERSION, MESSAGE_BYTES};
use super::{Class, Header, Kind, Message, PeerId};
use crate::unpoisoned::Unpoisoned;

/// The result of adding a part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Joined {
    /// More parts are expected, or the message is unknown.
    Nothing,
    /// The message is complete.
    Whole(Message),
    /// The message can no longer be completed; it is returned without its body.
    Broken(Message),
}

/// The large messages that are being reassembled on this node.
#[derive(Debug)]
pub(super) struct Joiner {
    open: Mutex<BTreeMap<MessageId, Joining>>,
    /// Maximum size of one message.
    message_bytes: usize,
    /// Maximum total size of one sender's messages.
    sender_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MessageId {
    from: PeerId,
    epoch: u64,
    class: Class,
    number: u32,
}

#[derive(Debug)]
struct Joining {
    kind: Kind,
    correlation: u64,
    length: usize,
    bytes: BytesMut,
}

impl MessageId {
    fn new(header: &Header, number: u32) -> Self {
        MessageId { from: header.from, epoch: header.epoch, class: header.class, number }
    }
}

impl Joiner {
    pub(super) fn new(message_bytes: usize, sender_bytes: usize) -> Self {
        Joiner { open: Mutex::default(), message_bytes, sender_bytes }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MessageId, Joining>> {
        self.open.lock().unpoisoned()
    }

    /// Handles the announcement of a message. Evicts the sender's other unfinished messages if they exceed
    /// the limit; a well-behaved sender never has more in flight than its queues hold.
    pub(super) fn begin(&self, header: &Header, number: u64, mut head: Bytes) {
        let Ok(number) = u32::try_from(number) else { return };
        if head.len() != MESSAGE_BYTES {
            return;
        }
        let Some(kind) = Kind::read(head.get_u8(), FRAME_VERSION) else { return };
        let (correlation, length) = (head.get_u64_le(), head.get_u32_le() as usize);
        if length > self.message_bytes {
            return;
        }
        let mut open = self.lock();
        loop {
            let own = open.iter().filter(|(id, _)| id.from == header.from);
            let (sum, first) = own.fold((length, None), |(sum, first), (id, joining)| {
                (sum + joining.length, first.or(Some(*id)))
            });
            match first {
                Some(first) if sum > self.sender_bytes => drop(open.remove(&first)),
                _ => break,
            }
        }
        // The kernel commits the memory only as the bytes arrive.
        let bytes = BytesMut::with_capacity(length);
        open.insert(MessageId::new(header, number), Joining { kind, correlation, length, bytes });
    }

    /// Adds a part; `place` encodes the message number and the offset.
    pub(super) fn part(&self, header: &Header, place: u64, bytes: &Bytes) -> Joined {
        let number = u32::try_from(place >> 32).expect("the upper half of a u64 fits in a u32");
        let (id, offset) = (MessageId::new(header, number), (place & u64::from(u32::MAX)) as usize);
        let mut open = self.lock();
        let Some(joining) = open.get_mut(&id) else { return Joined::Nothing };
        let fits =
            joining.bytes.len() == offset && bytes.len() <= joining.length - offset && !bytes.is_empty();
        if fits {
            joining.bytes.extend_from_slice(bytes);
            if joining.bytes.len() < joining.length {
                return Joined::Nothing;
            }
        }
        let Some(Joining { kind, correlation, bytes, .. }) = open.remove(&id) else {
            return Joined::Nothing;
        };
        match fits {
            true => Joined::Whole(Message { kind, correlation, body: bytes.freeze() }),
            false => Joined::Broken(Message { kind, correlation, body: Bytes::new() }),
        }
    }

    /// Returns how many bytes of a response have arrived.
    pub(super) fn progress(&self, from: PeerId, correlation: u64) -> Option<usize> {
        let open = self.lock();
        let answer = open.iter().find(|(id, joining)| {
            id.from == from && joining.correlation == correlation && joining.kind == Kind::Response
        });
        answer.map(|(_, joining)| joining.bytes.len())
    }

    /// Discards the unfinished messages from this epoch of a peer.
    pub(super) fn forget(&self, from: PeerId, epoch: u64) {
        self.lock().retain(|id, _| (id.from, id.epoch) != (from, epoch));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::super::queue::{Line, Queue};
    use super::*;

    fn header(from: u64) -> Header {
        Header { class: Class::Log, cluster: Uuid::nil(), from: PeerId(from), to: PeerId(9), epoch: 1 }
    }

    fn message(correlation: u64, length: usize) -> Message {
        let body = (0..length).map(|at| (at as u64 * 7 + correlation) as u8).collect();
        Message { kind: Kind::Request, correlation, body }
    }

    /// Returns what is sent over the link when each message has its own flow.
    fn sent(messages: &[Message], available: usize) -> Vec<Message> {
        let mut queue = Queue::default();
        for message in messages {
            queue.push(Line::Flow(message.correlation), message.clone(), usize::MAX).unwrap();
        }
        let mut sent = Vec::new();
        while !queue.is_empty() {
            sent.extend(queue.take(available, true));
        }
        sent
    }

    fn receive(joiner: &Joiner, sent: &[Message]) -> (Vec<Message>, usize) {
        let (mut whole, mut broken) = (Vec::new(), 0);
        for message in sent {
            match message.kind {
                Kind::Large => joiner.begin(&header(1), message.correlation, message.body.clone()),
                Kind::Part => match joiner.part(&header(1), message.correlation, &message.body) {
                    Joined::Whole(message) => whole.push(message),
                    Joined::Broken(_) => broken += 1,
                    Joined::Nothing => {}
                },
                _ => whole.push(message.clone()),
            }
        }
        whole.sort_by_key(|message| message.correlation);
        (whole, broken)
    }

    fn joiner() -> Joiner {
        Joiner::new(10_000, 20_000)
    }

    proptest! {
        #[test]
        fn fragmented_messages_are_reassembled(
            lengths in prop::collection::vec(0_usize..5_000, 1..4), available in 100_usize..3_000,
        ) {
            let messages: Vec<Message> =
                lengths.iter().zip(1..).map(|(length, number)| message(number, *length)).collect();
            let joiner = joiner();
            prop_assert_eq!(receive(&joiner, &sent(&messages, available)), (messages, 0));
            prop_assert!(joiner.lock().is_empty());
        }

        #[test]
        fn message_with_lost_duplicated_or_reordered_parts_is_dropped(
            at in any::<prop::sample::Index>(), to in any::<prop::sample::Index>(), how in 0..3,
        ) {
            let (joiner, whole) = (joiner(), [message(1, 3_000), message(2, 3_000)]);
            let mut damaged = sent(&whole, 400);
            let (at, to) = (at.index(damaged.len()), to.index(damaged.len()));
            match how {
                0 => drop(damaged.remove(at)),
                1 => damaged.insert(to, damaged[at].clone()),
                _ => damaged.swap(at, to),
            }
            let (got, _) = receive(&joiner, &damaged);
            prop_assert!(got.iter().all(|message| whole.contains(message)), "a damaged message was delivered");
            prop_assert!(joiner.lock().len() <= 2);
        }
    }

    #[test]
    fn memory_is_bounded_per_sender() {
        let joiner = joiner();
        let head = |length: u32| {
            let mut head = vec![Kind::Request as u8; 1];
            head.extend(7_u64.to_le_bytes());
            head.extend(length.to_le_bytes());
            Bytes::from(head)
        };
        joiner.begin(&header(2), 1, head(10_000));
        for number in 0..100 {
            joiner.begin(&header(1), number, head(9_000));
        }
        joiner.begin(&header(1), 200, head(10_001));
        joiner.begin(&header(1), 201, Bytes::from_static(b"short"));
        let open = joiner.lock();
        let mut lengths: Vec<(u64, u32)> = open.keys().map(|id| (id.from.0, id.number)).collect();
        lengths.sort_unstable();
        assert_eq!(lengths, [(1, 98), (1, 99), (2, 1)]);
    }

    #[test]
    fn partial_messages_are_dropped_with_their_peer() {
        let joiner = joiner();
        let parts = sent(&[message(1, 3_000)], 1_000);
        receive(&joiner, &parts[..2]);
        assert_eq!(joiner.lock().len(), 1);
        joiner.forget(PeerId(1), 1);
        assert!(joiner.lock().is_empty());
        assert_eq!(receive(&joiner, &parts[2..]), (Vec::new(), 0));
    }
}
