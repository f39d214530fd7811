//! Answers a get on a name that has no value from its [earlier key](Capture::earlier_key), which is usually in another
//! partition. For one name, the partition of the captured key answers. For a wildcard, that of the earlier key does.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::{Attachment, Code, Plane, Refusal};
use odgm_transport::session::{Call, Reply, Sample};
use odgm_transport::{KeyExpr, Session, intersects};
use uuid::Uuid;

use super::inbox::{CaptureInbox, Get};
use super::wanted::parameter;
use crate::cluster::capture::Capture;
use crate::ntp::unix_ms;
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
    arrived: u64,
    /// Whether the earlier key had a value when the get began.
    is_listed: bool,
}

/// What a get reads from the earlier keys of its names.
#[derive(Debug)]
pub(super) struct EarlierGet {
    inbox: Arc<CaptureInbox>,
    capture: Arc<Capture>,
    parameters: String,
    arrived: u64,
    is_wild: bool,
}

impl EarlierGet {
    /// Returns `None` for a get that asks for samples, of which an earlier key has none.
    pub(super) fn of(inbox: &Arc<CaptureInbox>, get: &Get) -> Option<Self> {
        (!get.is_for_subscriber && parameter(&get.query, "_time").is_none()).then(|| EarlierGet {
            inbox: inbox.clone(),
            capture: get.capture.clone(),
            parameters: parameter(&get.query, "at").map(|at| format!("at={at}")).unwrap_or_default(),
            arrived: get.arrived,
            is_wild: get.key.is_none(),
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
            arrived: self.arrived,
            is_listed: self.is_wild,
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
        let earlier = self.read(handler, session, &self.earlier).await;
        if earlier.is_err() && !(self.is_listed && absence(&earlier).is_some()) {
            return absence(&earlier).is_none().then_some(earlier);
        }
        let current = self.read(handler, session, &self.stored).await;
        let found = match absence(&current) {
            Some(absent) => earlier.ok().filter(|found| self.stands_in::<R>(found, &absent))?,
            None if current.is_err() => return Some(current),
            // The read of the captured keys has sent an older value, or found it withdrawn. It may have missed a newer one.
            None => current.ok().filter(|it| it.timestamp.is_some_and(|at| at.time > self.arrived))?,
        };
        let attachment = Attachment::decode(found.attachment.as_ref()?)?.user;
        let attachment = Some(attachment).filter(|bytes| !bytes.is_empty());
        Some(Ok(Sample { key: self.name.clone(), attachment, ..found }))
    }

    /// Returns whether the value of the earlier key is still that of the name, whose captured key is `absent`.
    fn stands_in<R: Runtime>(&self, found: &Sample, absent: &Refusal) -> bool {
        let Some(written) = found.timestamp.map(|at| at.time) else { return false };
        let dropped_ms = absent.facts.get("dropped_unix_ms").and_then(|time| time.as_u64());
        !self.parameters.is_empty()
            || (self.capture.would_keep(written, R::wall_clock())
                && !self.inbox.deletes.cover(&self.name, written, R::uptime())
                && dropped_ms < Some(unix_ms(written)))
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
        reply.await.unwrap_or_else(|| unserved(partition).reply_to("", Uuid::new_v4))
    }
}

pub(super) fn unserved(partition: Partition) -> Refusal {
    Refusal::new(Code::Unavailable, format!("no replica is currently serving partition {partition}"))
}

fn absence(reply: &Reply) -> Option<Refusal> {
    reply.as_ref().err().and_then(Refusal::decode).filter(|refusal| refusal.code == Code::NotFound)
}
