//! Asks the caches of publishers whether they have a sample.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Call, PublisherId, Sample, Source};
use odgm_transport::{KeyExpr, Session};
use tokio::sync::watch;

use crate::runtime::Runtime;

/// Enough for the largest value at 1 Mbit/s.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// The queries in flight, and whether each has a reply. Subscribers share them, because a reply has a whole sample.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<BTreeMap<(ObjectKey, PublisherId), watch::Receiver<bool>>>);

fn is_open(replied: &watch::Receiver<bool>) -> bool {
    !*replied.borrow() && replied.has_changed().is_ok()
}

impl Probes {
    pub(super) fn forget_ended(&self) {
        self.0.lock().unpoisoned().retain(|_, replied| is_open(replied));
    }

    /// Sends a query to the cache, unless one is in flight.
    pub(super) async fn join<R: Runtime>(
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
