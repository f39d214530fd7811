//! Inbound traffic: dispatches frames to the handler and to pending requests, and tracks presence.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::frame::{PARTS_VERSION, UNSIGNED_VERSION, is_signed};
use super::inner::Inner;
use super::joiner::Joined;
use super::queue::Line;
use super::rpc::OTHER_CLUSTER;
use super::{Class, Decoded, Header, Incoming, Kind, Malformed, Message, PeerId, ReplyToken, decode, key};
use crate::secrets::Secrets;
use crate::session::{Declaration, LivenessHandler, SampleHandler};
use crate::{Error, Result, Session};

/// Declares the inboxes, watches for peers, and then announces this node. The supported frame version is
/// announced before the presence, so that even the first message to a peer can be sent in parts.
pub(super) fn declare(inner: &Arc<Inner>, session: &dyn Session) -> Result<Vec<Box<dyn Declaration>>> {
    let options = &inner.options;
    let mut declarations = Vec::new();
    for class in Class::ALL {
        let handler = frames(Arc::downgrade(inner), class);
        declarations.push(session.subscribe(&key::inbox(&options.cluster, options.me, class)?, handler)?);
    }
    declarations.push(session.watch(&key::all_frames(&options.cluster)?, versions(Arc::downgrade(inner)))?);
    declarations.push(session.watch(&key::presences(&options.cluster)?, presence(Arc::downgrade(inner)))?);
    declarations.push(session.announce(&key::frames(options, PARTS_VERSION)?)?);
    if inner.admits_only_nodes {
        declarations.push(session.announce(&key::frames(options, UNSIGNED_VERSION)?)?);
    }
    declarations.push(session.announce(&key::presence(options)?)?);
    Ok(declarations)
}

fn frames(inner: Weak<Inner>, class: Class) -> SampleHandler {
    Arc::new(move |sample| {
        if let (Some(inner), Some(frame)) = (inner.upgrade(), sample.payload) {
            inner.receive(class, frame);
        }
    })
}

fn versions(inner: Weak<Inner>) -> LivenessHandler {
    Arc::new(move |key, alive| {
        let Some(inner) = inner.upgrade().filter(|_| alive) else { return };
        if let Some((peer, epoch, version)) = key::parse_frames(key.as_str()) {
            inner.peers.note_version(peer, epoch, version);
        }
    })
}

fn presence(inner: Weak<Inner>) -> LivenessHandler {
    Arc::new(move |key, alive| {
        let Some(inner) = inner.upgrade() else { return };
        let Some((peer, name, epoch)) = key::parse_presence(key.as_str()) else { return };
        if peer == inner.options.me {
            return;
        }
        if alive {
            inner.peers.appeared(peer, epoch, name);
        } else {
            if inner.peers.vanished(peer, epoch) {
                inner.lanes.close(peer);
            }
            inner.joiner.forget(peer, epoch);
            inner.pending.fail(peer, epoch);
        }
    })
}

impl Inner {
    fn receive(self: &Arc<Self>, class: Class, frame: Bytes) {
        let counters = &self.counters;
        let secrets = if self.admits_only_nodes && !is_signed(&frame) {
            &Secrets::default()
        } else {
            &self.options.secrets
        };
        let decoded = match decode(frame, secrets) {
            Ok(decoded) if decoded.header.to == self.options.me && decoded.header.class == class => decoded,
            Err(Malformed::Mac) => {
                counters.unauthentic.fetch_add(1, Ordering::Relaxed);
                return;
            }
            Ok(_) | Err(Malformed::Garbage | Malformed::Version(_)) => {
                counters.malformed.fetch_add(1, Ordering::Relaxed);
                return;
            }
        };
        let (ours, theirs) = (self.cluster(), decoded.header.cluster);
        if !ours.is_nil() && !theirs.is_nil() && ours != theirs {
            counters.foreign.fetch_add(1, Ordering::Relaxed);
            return self.refuse_foreign(decoded);
        }
        counters.frames_received.fetch_add(1, Ordering::Relaxed);
        let header = decoded.header;
        for message in decoded.messages {
            match message.kind {
                Kind::Large => self.joiner.begin(&header, message.correlation, message.body),
                Kind::Part => match self.joiner.part(&header, message.correlation, &message.body) {
                    Joined::Nothing => {}
                    Joined::Whole(message) => self.take(&header, message),
                    Joined::Broken(message) => self.lose(&header, &message),
                },
                Kind::Mark => self.answer_mark(header.from, message.correlation),
                Kind::Taken => self.lanes.taken(header.from, message.correlation),
                _ => self.take(&header, message),
            }
        }
    }

    /// Handles a complete message.
    fn take(self: &Arc<Self>, header: &Header, message: Message) {
        match message.kind {
            Kind::Response => self.pending.complete(header.from, message.correlation, Ok(message.body)),
            Kind::Refusal => self.refused(header.from, message),
            Kind::OneWay | Kind::Request => self.deliver(header, message),
            // These kinds are never complete messages.
            Kind::Large | Kind::Part | Kind::Mark | Kind::Taken => {}
        }
    }

    /// Handles a message that lost a part: the caller gets an error now instead of at the deadline.
    fn lose(self: &Arc<Self>, header: &Header, message: &Message) {
        self.counters.broken.fetch_add(1, Ordering::Relaxed);
        let reason = "a part of the message was lost";
        match message.kind {
            Kind::Request => self.token(header, message.correlation).refuse(reason.to_owned()),
            Kind::Response => {
                self.pending.complete(
                    header.from,
                    message.correlation,
                    Err(Error::Refused(reason.to_owned())),
                );
            }
            _ => {}
        }
    }

    /// Acknowledges a mark with the highest priority.
    fn answer_mark(&self, from: PeerId, number: u64) {
        let taken = Message { kind: Kind::Taken, correlation: number, body: Bytes::new() };
        // Without an acknowledgement, the sender continues after a timeout.
        let _ = self.post(from, Class::Control, Line::Answers, taken);
    }

    fn deliver(self: &Arc<Self>, header: &Header, message: Message) {
        let reply = (message.kind == Kind::Request).then(|| self.token(header, message.correlation));
        let Some(handler) = self.handler.get() else {
            self.counters.unserved.fetch_add(1, Ordering::Relaxed);
            if let Some(reply) = reply {
                reply.refuse("the node is starting".into());
            }
            return;
        };
        handler(Incoming {
            from: header.from,
            epoch: header.epoch,
            cluster: header.cluster,
            class: header.class,
            payload: message.body,
            reply,
        });
    }

    fn token(self: &Arc<Self>, header: &Header, correlation: u64) -> ReplyToken {
        ReplyToken { inner: self.clone(), to: header.from, class: header.class, correlation, answered: false }
    }

    fn refused(&self, from: PeerId, message: Message) {
        let reason = String::from_utf8_lossy(&message.body).into_owned();
        self.pending.complete(from, message.correlation, Err(Error::Refused(reason)));
    }

    /// Handles a frame from another cluster. Nothing in it is delivered, but its requests are refused and its
    /// refusals of our requests are processed, so that neither side waits for a deadline.
    fn refuse_foreign(self: &Arc<Self>, decoded: Decoded) {
        for message in decoded.messages {
            match message.kind {
                Kind::Request => self
                    .token(&decoded.header, message.correlation)
                    .refuse(format!("{OTHER_CLUSTER}{}", self.cluster())),
                Kind::Refusal => self.refused(decoded.header.from, message),
                Kind::Mark => self.answer_mark(decoded.header.from, message.correlation),
                Kind::Taken => self.lanes.taken(decoded.header.from, message.correlation),
                Kind::OneWay | Kind::Response | Kind::Large | Kind::Part => {}
            }
        }
    }
}
