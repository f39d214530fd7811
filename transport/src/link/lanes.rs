//! The senders of a node. Each peer has one for control, and one for log and bulk.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::sync::{Arc, Mutex};

use uuid::Uuid;

use super::outbox::{Lane, Outbox};
use super::peers::Peers;
use super::queue::Line;
use super::sender::{Sender, Shared};
use super::stats::Counters;
use super::{Class, Flow, LinkOptions, Message, PeerId};
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Result, Session};

/// All senders of a node.
#[derive(Debug)]
pub(super) struct Lanes {
    session: Arc<dyn Session>,
    timer: Arc<dyn Timer>,
    shared: Arc<Shared>,
    open: Mutex<BTreeMap<(PeerId, Lane), Arc<Outbox>>>,
    /// One channel per sender that the session may block; it disconnects when the sender finishes.
    running: Mutex<Vec<Receiver<()>>>,
}

impl Lanes {
    /// The senders run on `timer`, whose tasks must be allowed to block if `session` blocks.
    pub(super) fn new(
        session: Arc<dyn Session>,
        timer: Arc<dyn Timer>,
        options: &LinkOptions,
        peers: Arc<Peers>,
        counters: Arc<Counters>,
    ) -> Self {
        let shared = Arc::new(Shared {
            me: options.me,
            epoch: options.epoch,
            cluster_name: options.cluster.clone(),
            cluster: Mutex::new(Uuid::nil()),
            secrets: options.secrets.clone(),
            admits_only_nodes: session.admits_only_nodes(),
            queue_bytes: options.queue_bytes,
            frame_bytes: options.frame_bytes,
            peers,
            counters,
        });
        Lanes { session, timer, shared, open: Mutex::default(), running: Mutex::default() }
    }

    pub(super) fn set_cluster(&self, cluster: Uuid) {
        *self.shared.cluster.lock().unpoisoned() = cluster;
    }

    pub(super) fn post(&self, to: PeerId, class: Class, line: Line, message: Message) -> Result<()> {
        self.outbox(to, Lane::of(class)).push(class, line, message, self.shared.queue_bytes)
    }

    /// Handles a peer's acknowledgement of a mark.
    pub(super) fn taken(&self, by: PeerId, number: u64) {
        if let Some(outbox) = self.opened(by, Lane::Data) {
            outbox.taken(number, self.timer.now());
        }
    }

    /// While a request is queued here, returns a number that changes with each frame sent.
    pub(super) fn progress(&self, to: PeerId, flow: Flow, correlation: u64) -> Option<u64> {
        let outbox = self.opened(to, Lane::of(flow.class))?;
        let state = outbox.lock();
        let waits = state.queues[flow.class as usize].has(Line::Flow(flow.number), correlation);
        waits.then_some(u64::from(state.frames))
    }

    /// Withdraws the unsent portion of a request.
    pub(super) fn forget(&self, to: PeerId, flow: Flow, correlation: u64) {
        if let Some(outbox) = self.opened(to, Lane::of(flow.class)) {
            outbox.lock().queues[flow.class as usize].forget(Line::Flow(flow.number), correlation);
        }
    }

    fn opened(&self, to: PeerId, lane: Lane) -> Option<Arc<Outbox>> {
        self.open.lock().unpoisoned().get(&(to, lane)).cloned()
    }

    fn outbox(&self, to: PeerId, lane: Lane) -> Arc<Outbox> {
        let mut open = self.open.lock().unpoisoned();
        if let Some(outbox) = open.get(&(to, lane)) {
            return outbox.clone();
        }
        let outbox = Arc::new(Outbox::new(to));
        self.start(lane, outbox.clone());
        open.insert((to, lane), outbox.clone());
        outbox
    }

    fn start(&self, lane: Lane, outbox: Arc<Outbox>) {
        let sender = Sender {
            session: self.session.clone(),
            timer: self.timer.clone(),
            shared: self.shared.clone(),
            lane,
            outbox,
            publishers: [None, None, None],
        };
        let (runs, ended) = mpsc::channel();
        self.timer.spawn(Box::pin(async move {
            sender.run().await;
            drop(runs);
        }));
        // A simulation has a single thread, which cannot wait for its own tasks.
        if self.session.blocks() {
            let mut running = self.running.lock().unpoisoned();
            running.retain(|sender| sender.try_recv() == Err(TryRecvError::Empty));
            running.push(ended);
        }
    }

    /// Discards the messages queued for a peer and stops its senders.
    pub(super) fn close(&self, to: PeerId) {
        let mut open = self.open.lock().unpoisoned();
        for lane in [Lane::Control, Lane::Data] {
            if let Some(outbox) = open.remove(&(to, lane)) {
                outbox.close();
            }
        }
    }

    pub(super) fn close_all(&self) {
        let open = std::mem::take(&mut *self.open.lock().unpoisoned());
        open.values().for_each(|outbox| outbox.close());
    }

    /// Waits for closed senders to finish.
    pub(super) fn join(&self) {
        let running = std::mem::take(&mut *self.running.lock().unpoisoned());
        for sender in running {
            // Nothing is ever sent.
            let _ = sender.recv();
        }
    }
}
