//! Finds the publishers that answer a late subscriber themselves. It would deliver a stored sample as a second one.
//!
//! A token does not prove that: its publisher may have no sample, or be behind a link that has just failed, and zenoh can
//! keep the token of one that has left. So each cache is asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::ObjectKey;
use odgm_transport::Session;
use odgm_transport::session::PublisherId;

use super::rmw::Gid;
use super::wanted::Wanted;
use crate::runtime::Runtime;

/// How long a subscriber waits for a cache before it gets the stored samples too.
const WAIT: Duration = Duration::from_secs(2);

/// Returns the publishers of each wanted key whose caches have replied, each with its GID if that is known.
pub(super) async fn find<R: Runtime>(
    session: &Arc<dyn Session>,
    wanted: &Wanted,
) -> BTreeMap<ObjectKey, Vec<Option<Gid>>> {
    let selection = wanted.capture.selection(&wanted.keys);
    let alive = wanted.inbox.publishers().alive(|key| selection.contains(key));
    wanted.inbox.probes.forget_ended();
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
