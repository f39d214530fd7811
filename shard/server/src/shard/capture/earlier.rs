//! Answers a get on a name that has no value from its [earlier key](Capture::earlier_key), which is usually in another
//! partition.

use std::sync::Arc;

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::{Attachment, Code, Plane, Refusal};
use odgm_transport::session::{Call, Reply, Sample};
use odgm_transport::{KeyExpr, Session};

use super::inbox::{CaptureInbox, Get};
use super::wanted::parameter;
use crate::cluster::capture::Capture;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;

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

impl EarlierRead {
    pub(super) fn of(inbox: &Arc<CaptureInbox>, get: &Get) -> Option<Self> {
        let is_for_value = !get.is_for_subscriber && parameter(&get.query, "_time").is_none();
        Some(EarlierRead {
            stored: get.key.clone().filter(|_| is_for_value)?,
            earlier: inbox.earlier_key(&get.keys)?,
            inbox: inbox.clone(),
            capture: get.capture.clone(),
            name: get.keys.clone(),
            parameters: parameter(&get.query, "at").map(|at| format!("at={at}")).unwrap_or_default(),
        })
    }

    pub(super) async fn run<R: Runtime>(
        &self,
        handler: &RequestHandler<R>,
        session: &Arc<dyn Session>,
    ) -> Option<Reply> {
        let found = match self.read(handler, session, &self.earlier).await? {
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
        self.read(handler, session, &self.stored).await.filter(is_absent)?.err()?;
        let attachment = Attachment::decode(found.attachment.as_ref()?)?.user;
        let attachment = Some(attachment).filter(|bytes| !bytes.is_empty());
        Some(Ok(Sample { key: self.name.clone(), attachment, ..found }))
    }

    async fn read<R: Runtime>(
        &self,
        handler: &RequestHandler<R>,
        session: &Arc<dyn Session>,
        key: &ObjectKey,
    ) -> Option<Reply> {
        let (shard, timeout) = (handler.encoder.shard(), handler.limits.borrow().timeout);
        let partition = self.capture.partitioner.partition(&key.object, shard.partitions);
        let key = handler.encoder.keys().object(Plane::Data, &shard.collection, partition, key);
        let call = Call { parameters: self.parameters.clone(), ..Call::new(key, timeout) };
        let session = session.clone();
        R::blocking_on_network(move || session.call(call)).await.ok()?.next().await
    }
}

fn is_absent(reply: &Reply) -> bool {
    reply.as_ref().err().and_then(Refusal::decode).is_some_and(|refusal| refusal.code == Code::NotFound)
}
