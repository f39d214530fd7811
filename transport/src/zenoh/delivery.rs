//! Passes replies from zenoh's threads to the caller.

use std::sync::Mutex;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use crate::session::Reply;
use crate::unpoisoned::Unpoisoned;

/// Delivers replies to the waiting task in groups, because waking the task costs more than handling a reply.
/// The remainder is delivered when the query ends.
pub(super) struct Delivery {
    group: usize,
    waiting: Mutex<Vec<Reply>>,
    sender: UnboundedSender<Vec<Reply>>,
}

impl Delivery {
    pub(super) fn new(group: usize) -> (Self, UnboundedReceiver<Vec<Reply>>) {
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        (Delivery { group, waiting: Mutex::default(), sender }, receiver)
    }

    pub(super) fn take(&self, reply: Reply) {
        let mut waiting = self.waiting.lock().unpoisoned();
        if waiting.is_empty() {
            waiting.reserve_exact(self.group);
        }
        waiting.push(reply);
        if waiting.len() >= self.group {
            // The caller may have dropped its receiver.
            let _ = self.sender.send(std::mem::take(&mut *waiting));
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let waiting = std::mem::take(self.waiting.get_mut().unpoisoned());
        if !waiting.is_empty() {
            let _ = self.sender.send(waiting);
        }
    }
}
