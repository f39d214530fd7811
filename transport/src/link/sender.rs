//! The task that sends the queued messages for a peer in frames. zenoh may block it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use futures_util::future::select;
use uuid::Uuid;

use super::frame::{PARTS_VERSION, UNSIGNED_VERSION};
use super::outbox::{Lane, Outbox, Step};
use super::peers::Peers;
use super::stats::Counters;
use super::{Class, Header, Message, PeerId, encode, key};
use crate::secrets::Secrets;
use crate::session::{Congestion, Priority, Publisher};
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, Session};

/// State shared by all senders.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) me: PeerId,
    pub(super) epoch: u64,
    pub(super) cluster_name: String,
    pub(super) cluster: Mutex<Uuid>,
    pub(super) secrets: Secrets,
    pub(super) admits_only_nodes: bool,
    pub(super) queue_bytes: usize,
    pub(super) frame_bytes: usize,
    pub(super) peers: Arc<Peers>,
    pub(super) counters: Arc<Counters>,
}

/// Drains one outbox until it is closed.
pub(super) struct Sender {
    pub(super) session: Arc<dyn Session>,
    pub(super) timer: Arc<dyn Timer>,
    pub(super) shared: Arc<Shared>,
    pub(super) lane: Lane,
    pub(super) outbox: Arc<Outbox>,
    /// Indexed by class; each is declared with its first message.
    pub(super) publishers: [Option<Box<dyn Publisher>>; 3],
}

impl Sender {
    fn next(&self) -> Step {
        let parts = self.lane == Lane::Data && self.shared.peers.reads(self.outbox.to, PARTS_VERSION);
        let now = self.timer.now();
        self.outbox.lock().next(self.lane, parts, self.shared.frame_bytes, now)
    }

    pub(super) async fn run(mut self) {
        let outbox = self.outbox.clone();
        loop {
            match self.next() {
                Step::Send(class, messages) => self.send(class, &messages),
                Step::Rest => outbox.changed.notified().await,
                Step::Hold(time) => {
                    let woken = std::pin::pin!(outbox.changed.notified());
                    drop(select(woken, self.timer.sleep(time)).await);
                }
                Step::End => return,
            }
        }
    }

    fn send(&mut self, class: Class, messages: &[Message]) {
        let shared = self.shared.clone();
        let header = Header {
            class,
            cluster: *shared.cluster.lock().unpoisoned(),
            from: shared.me,
            to: self.outbox.to,
            epoch: shared.epoch,
        };
        let is_proven = shared.admits_only_nodes && shared.peers.reads(header.to, UNSIGNED_VERSION);
        let secrets = if is_proven { &Secrets::default() } else { &shared.secrets };
        let frame = encode(&header, messages, secrets);
        let bytes = frame.len() as u64;
        let counters = &shared.counters;
        match self.publisher(class).and_then(|publisher| publisher.put(frame)) {
            Ok(()) => {
                counters.frames_sent.fetch_add(1, Ordering::Relaxed);
                counters.messages_sent.fetch_add(messages.len() as u64, Ordering::Relaxed);
                counters.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
            }
            Err(error) => {
                counters.send_failures.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(to = %self.outbox.to, %error, "failed to send frame");
            }
        }
    }

    fn publisher(&mut self, class: Class) -> Result<&dyn Publisher> {
        let slot = &mut self.publishers[class as usize];
        if slot.is_none() {
            let key = key::inbox(&self.shared.cluster_name, self.outbox.to, class)?;
            let priority = match class {
                Class::Control => Priority::RealTime,
                Class::Log => Priority::InteractiveHigh,
                Class::Bulk => Priority::Background,
            };
            *slot = Some(self.session.publisher(&key, priority, Congestion::Block)?);
        }
        slot.as_deref().ok_or_else(|| Error::Session("no publisher".into()))
    }
}
