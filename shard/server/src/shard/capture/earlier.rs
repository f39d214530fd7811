//! Answers a get on a name that has no value from its [earlier key](Capture::earlier_key), which is usually in another
//! partition. For one name, the partition of the captured key answers. For a wildcard, that of the earlier key does.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::{Attachment, Code, Plane, Refusal};
use odgm_transport::session::{Call, Reply, Sample};
use odgm_transport::{KeyExpr, Session, intersects, keyexpr};
use uuid::Uuid;

use super::inbox::{CaptureInbox, Get};
use super::wanted::parameter;
use crate::cluster::capture::Capture;
use crate::runtime::Runtime;
use crate::shard::handler::RequestHandler;
use crate::state::{ObjectView, Selection};

/// Maximum number of keys that one step of a search reads.
const PAGE_KEYS: usize = 2048;
/// A search passes over the samples of half a year, NTP64, in one step. Other entries may sort between such steps.
const SKIPPED_SAMPLES: u64 = (1 << 56) - 1;
/// Maximum number of earlier keys whose values are read and held at once.
const CONCURRENT_READS: usize = 8;

/// The earlier keys of one spelling of the names that a key expression matches.
#[derive(Debug, Clone)]
pub(super) struct Earlier {
    collection: CollectionName,
    captures: Vec<Arc<Capture>>,
    /// What this spelling omits from the start of a name.
    omitted: String,
    pattern: String,
}

impl Earlier {
    pub(super) fn of(collection: &CollectionName, captures: &[Arc<Capture>], keys: &str) -> Vec<Earlier> {
        let spelled = |omitted: String| {
            let names = KeyExpr::try_from(format!("{omitted}*/*")).ok()?;
            let is_captured = captures.iter().any(|capture| intersects(&names, capture.keys()));
            (is_captured && intersects(&names, keyexpr::new(keys).ok()?)).then(|| Earlier {
                collection: collection.clone(),
                captures: captures.to_vec(),
                pattern: keys.strip_prefix(&omitted).unwrap_or("*/*").to_owned(),
                omitted,
            })
        };
        [String::new(), format!("{collection}/")].into_iter().filter_map(spelled).collect()
    }

    pub(super) fn selection(&self) -> Selection {
        Selection::new([self.pattern.split('/').collect()])
    }

    pub(super) fn name_of(&self, key: &ObjectKey) -> Option<KeyExpr<'static>> {
        let name = format!("{}{}/{}", self.omitted, key.object, key.entry.as_ref()?);
        let earlier = Capture::earlier_key(&self.collection, self.captures.iter().map(Arc::as_ref), &name);
        KeyExpr::try_from(name).ok().filter(|_| earlier.as_ref() == Some(key))
    }

    /// Returns the next names that have such a key, and moves `after` on, or clears it at the end. Blocks on disk I/O.
    pub(super) fn next_names(
        &self,
        view: &ObjectView,
        after: &mut Option<ObjectKey>,
    ) -> crate::Result<Vec<KeyExpr<'static>>> {
        let selection = self.selection().without_payloads();
        let (mut rows, mut names) = (view.list(&selection, after.as_ref()), Vec::new());
        for _ in 0..PAGE_KEYS {
            *after = rows.next().transpose()?.map(|(key, _)| key);
            let Some(key) = after else { break };
            if let Some(time) = series::time_of(key) {
                key.entry = Some(series::name(time | SKIPPED_SAMPLES));
                rows = view.list(&selection, Some(key));
            } else if !key.object.as_str().contains('%') {
                names.extend(self.name_of(key));
            }
        }
        Ok(names)
    }
}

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
