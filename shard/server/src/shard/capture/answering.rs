//! Finds the publishers that answer a late subscriber themselves. It would deliver a stored sample as a second one.
//!
//! A token does not prove that: its publisher may have no sample, or be behind a link that has just failed, and zenoh can
//! keep the token of one that has left. So each cache is asked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Call, PublisherId, Sample, Source};
use odgm_transport::{KeyExpr, Session};
use tokio::sync::watch;

use super::recovery::REPLY_TIMEOUT;
use super::rmw::Gid;
use super::wanted::Wanted;
use crate::runtime::Runtime;

/// How long a subscriber waits for a cache before it gets the stored samples too.
const WAIT: Duration = Duration::from_secs(2);

/// The queries in flight, and whether each has a reply. Subscribers share them, because a reply has a whole sample.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<BTreeMap<(ObjectKey, PublisherId), watch::Receiver<bool>>>);

/// Returns the publishers of each wanted key whose caches have replied, each with its GID if that is known.
pub(super) async fn find<R: Runtime>(
    session: &Arc<dyn Session>,
    wanted: &Wanted,
) -> BTreeMap<ObjectKey, Vec<Option<Gid>>> {
    let selection = wanted.capture.selection(&wanted.keys);
    let alive = wanted.inbox.publishers().alive(|key| selection.contains(key));
    wanted.inbox.probes.0.lock().unpoisoned().retain(|_, replied| is_open(replied));
    let ask = async |(key, publisher, gid): (ObjectKey, PublisherId, Option<Gid>)| {
        let name = wanted.capture.original_key(&key).filter(|name| wanted.includes(name))?;
        let mut replied = wanted.inbox.probes.join::<R>(session, (key.clone(), publisher), name).await?;
        let has_replied = R::timeout(WAIT, async { replied.wait_for(|has| *has).await.is_ok() }).await;
        has_replied.unwrap_or(false).then_some((key, gid))
    };
    let mut answering = BTreeMap::<_, Vec<_>>::new();
    for (key, gid) in join_all(alive.into_iter().map(ask)).await.into_iter().flatten() {
        answering.entry(key).or_default().push(gid);
    }
    answering
}

fn is_open(replied: &watch::Receiver<bool>) -> bool {
    !*replied.borrow() && replied.has_changed().is_ok()
}

impl Probes {
    /// Sends a query to the cache, unless one is in flight.
    async fn join<R: Runtime>(
        &self,
        session: &Arc<dyn Session>,
        subject: (ObjectKey, PublisherId),
        name: KeyExpr<'static>,
    ) -> Option<watch::Receiver<bool>> {
        let call =
            Call { parameters: "_max=1".to_owned(), ..Call::new(subject.1.cache(&name)?, REPLY_TIMEOUT) };
        let (sender, replied) = watch::channel(false);
        {
            let mut open = self.0.lock().unpoisoned();
            if let Some(earlier) = open.get(&subject).filter(|earlier| is_open(earlier)) {
                return Some(earlier.clone());
            }
            open.insert(subject, replied.clone());
        }
        let handler = move |sample: Sample, _: Option<Source>| {
            sender.send_modify(|has_replied| *has_replied |= sample.key == name);
        };
        let session = session.clone();
        R::blocking_on_network(move || session.query_cache(call, Arc::new(handler))).await.ok()?;
        Some(replied)
    }
}
