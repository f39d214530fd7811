//! Passes samples, tokens, heartbeats and commands through the record of publishers. Its lock is held until a sample is
//! in the backlog, so a recovered sample never follows one that replaces it.

use std::sync::{Arc, MutexGuard};

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::PublisherId;

use super::CaptureInbox;
use crate::cluster::capture::Capture;
use crate::ros::check_header;
use crate::shard::capture::publishers::{Published, Publishers, Request, Subject};
use crate::shard::capture::rmw;
use crate::shard::capture::sample::{DropReason, HeldSample};
use crate::state::{Condition, Operation};

/// What a publisher reports besides its samples.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard::capture) enum Signal {
    Token { is_alive: bool },
    Heartbeat { number: u32 },
}

impl CaptureInbox {
    /// Locked before the backlog.
    pub(in crate::shard::capture) fn publishers(&self) -> MutexGuard<'_, Publishers> {
        self.publishers.lock().unpoisoned()
    }

    /// Returns the capture of a stored key, and the key's own name.
    pub(in crate::shard::capture) fn capture_of(
        &self,
        key: &ObjectKey,
    ) -> Option<(Arc<Capture>, KeyExpr<'static>)> {
        self.captures.borrow().iter().find_map(|it| it.original_key(key).map(|name| (it.clone(), name)))
    }

    pub(in crate::shard::capture) fn offer_published(&self, key: Subject<'_>, sample: Published) {
        let sample = Published { sent: self.sent(sample.time), ..sample };
        let mut publishers = self.publishers();
        let was_empty = publishers.is_empty();
        let has_number = sample.number.is_some();
        if publishers.arrive(key, &sample, || (self.now)().uptime) {
            self.offer_sample(key.capture, key.stored.clone(), sample);
        }
        if has_number && (was_empty || !publishers.is_idle()) {
            self.missed.notify_one();
        }
    }

    pub(in crate::shard::capture) fn offer_signal(&self, key: Subject<'_>, id: PublisherId, signal: Signal) {
        let now = (self.now)().uptime;
        match signal {
            Signal::Token { is_alive } => self.publishers().announce(key, id, is_alive, now),
            Signal::Heartbeat { number } => self.publishers().heartbeat(key, id, number, now),
        }
        self.missed.notify_one();
    }

    /// See [`Publishers::complete`].
    pub(in crate::shard::capture) fn offer_replies(
        &self,
        capture: &Capture,
        key: &ObjectKey,
        requests: &[Request],
        replies: Vec<(Published, bool)>,
    ) {
        let mut publishers = self.publishers();
        let recovered = publishers.complete(key, requests, replies, (self.now)().uptime);
        for sample in recovered.samples {
            self.offer_sample(capture, key.clone(), sample);
        }
        let is_held = recovered.is_newest_lost && {
            let (role, (received, arrival)) = (self.role(), self.arrive());
            self.hold_dropped(
                received,
                role,
                HeldSample::new(capture, key.clone(), None, arrival),
                DropReason::Lost,
            )
        };
        DropReason::Lost.count(&self.counts, recovered.lost - usize::from(is_held));
    }

    /// Notes a command that replaces a value whatever it is, as an operator's does.
    ///
    /// # Errors
    /// Refuses a message for a ROS topic that late subscribers would not receive.
    pub(in crate::shard) fn admit_command(&self, operation: &Operation) -> Result<(), Refusal> {
        let (key, value) = match operation {
            Operation::Put { key, value, condition: Condition::None, .. } => (key, Some(value)),
            Operation::Delete { key, if_revision: None } => (key, None),
            _ => return Ok(()),
        };
        if let Some(value) = value.filter(|value| value.attachment.is_none())
            && let Some((capture, name)) = self.capture_of(key)
            && capture.series.is_none()
            && rmw::is_topic(&name)
        {
            if check_header(&value.payload).is_err() {
                return Err(Refusal::parameter(
                    "the key is a ROS topic, but the value is not a serialized message (CDR), so no subscriber could read it",
                ));
            }
            if capture.shares(&name) {
                let message = "a series also captures this ROS topic and answers its subscribers: publish the message with ROS";
                return Err(Refusal::new(Code::Unsupported, message));
            }
            if self.publishers().has_token(key) {
                let message = "a publisher of this ROS topic is running, and subscribers would receive its message instead: stop it first";
                return Err(Refusal::new(Code::Conflict, message));
            }
        }
        self.publishers().supersede(key);
        self.withdrawn.remove(key);
        Ok(())
    }
}
