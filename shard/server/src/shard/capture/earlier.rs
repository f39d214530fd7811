//! Answers a get on a name that has no value from its [earlier key](Capture::earlier_key), which is usually in another
//! partition. For one name, the partition of the captured key answers. For a wildcard, that of the earlier key does.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::{Attachment, Code, Plane, Refusal};
use odgm_transport::session::{Call, Reply, Sample};
use odgm_transport::{KeyExpr, Session, intersects};
use uuid::Uuid;

use super::inbox::{CaptureInbox, Get};
use super::wanted::parameter;
use crate::cluster::capture::Capture;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;

/// Maximum number of earlier keys whose values are read and held at once.
const CONCURRENT_READS: usize = 8;

/// The second attempt of a get for one value.
#[derive(Debug)]
pub(super) struct EarlierRead {
    inbox: Arc<CaptureInbox>,
    capture: Arc<Capture>,
    name: KeyExpr<'static>,
    stored: ObjectKey,
    earlier: ObjectKey,
    parameters: String,
}

/// What a get reads from the earlier keys of its names.
#[derive(Debug)]
pub(super) struct EarlierGet {
    inbox: Arc<CaptureInbox>,
    capture: Arc<Capture>,
    parameters: String,
}

impl EarlierGet {
    /// Returns `None` for a get that asks for samples, of which an earlier key has none.
    pub(super) fn of(inbox: &Arc<CaptureInbox>, get: &Get) -> Option<Self> {
        (!get.is_for_subscriber && parameter(&get.query, "_time").is_none()).then(|| EarlierGet {
            inbox: inbox.clone(),
            capture: get.capture.clone(),
            parameters: parameter(&get.query, "at").map(|at| format!("at={at}")).unwrap_or_default(),
        })
    }

    pub(super) fn read_of(&self, name: &KeyExpr<'static>) -> Option<EarlierRead> {
        Some(EarlierRead {
            earlier: self.inbox.earlier_key(name)?,
            stored: self.capture.stored_key(name).filter(|_| intersects(self.capture.keys(), name))?,
            inbox: self.inbox.clone(),
            capture: self.capture.clone(),
            name: name.clone(),
            parameters: self.parameters.clone(),
        })
    }

    /// Returns the replies for these names, a few at a time.
    pub(super) fn replies<'a, R: Runtime>(
        &'a self,
        handler: &'a RequestHandler<R>,
        session: &'a Arc<dyn Session>,
        names: Vec<KeyExpr<'static>>,
    ) -> impl futures_util::Stream<Item = Reply> + 'a {
        let read = move |name| async move { self.read_of(&name)?.run(handler, session).await };
        stream::iter(names).map(read).buffered(CONCURRENT_READS).filter_map(std::future::ready)
    }
}

impl EarlierRead {
    pub(super) async fn run<R: Runtime>(
        &self,
        handler: &RequestHandler<R>,
        session: &Arc<dyn Session>,
    ) -> Option<Reply> {
        let found = match self.read(handler, session, &self.earlier).await {
            Ok(found) => found,
            refused => return (!is_absent(&refused)).then_some(refused),
        };
        let written = found.timestamp?.time;
        let is_gone = !self.capture.would_keep(written, R::wall_clock())
            || self.inbox.deletes.cover(&self.name, written, R::uptime());
        if is_gone && self.parameters.is_empty() {
            return None;
        }
        // The get has also returned nothing if the captured value is withdrawn.
        let current = self.read(handler, session, &self.stored).await;
        if !is_absent(&current) {
            return current.err().map(Err);
        }
        let attachment = Attachment::decode(found.attachment.as_ref()?)?.user;
        let attachment = Some(attachment).filter(|bytes| !bytes.is_empty());
        Some(Ok(Sample { key: self.name.clone(), attachment, ..found }))
    }

    async fn read<R: Runtime>(
        &self,
        handler: &RequestHandler<R>,
        session: &Arc<dyn Session>,
        key: &ObjectKey,
    ) -> Reply {
        let (shard, timeout) = (handler.encoder.shard(), handler.limits.borrow().timeout);
        let partition = self.capture.partitioner.partition(&key.object, shard.partitions);
        let key = handler.encoder.keys().object(Plane::Data, &shard.collection, partition, key);
        let call = Call { parameters: self.parameters.clone(), ..Call::new(key, timeout) };
        let session = session.clone();
        let reply = async { R::blocking_on_network(move || session.call(call)).await.ok()?.next().await };
        reply.await.unwrap_or_else(|| {
            let message = format!("no replica is currently serving partition {partition}");
            Refusal::new(Code::Unavailable, message).reply_to("", Uuid::new_v4)
        })
    }
}

fn is_absent(reply: &Reply) -> bool {
    reply.as_ref().err().and_then(Refusal::decode).is_some_and(|refusal| refusal.code == Code::NotFound)
}
