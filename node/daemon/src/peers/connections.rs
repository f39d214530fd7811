//! Applies the rounds of [`Liveness`] to the connections: reopens one that carries no replies, and releases those that
//! were held after a pause.
//!
//! zenoh closes a connection that carries nothing. It cannot tell when one carries its keep-alives, but has lost the
//! routes for our messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_server::liveness::Liveness;
use odgm_transport::link::{Links, PeerId};
use odgm_transport::zenoh::ZenohSession;

use crate::process::pressure::pressure;

/// Number of rounds without a reply after which a connection is reopened.
const SILENT_ROUNDS: u32 = 7;

/// A node that has stopped replying.
#[derive(Debug, Default)]
struct Contact {
    /// Consecutive rounds without a reply over an open connection.
    silent: u32,
    /// Consecutive rounds without a connection.
    absent: u32,
}

/// What to do about a node that has not replied.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    Reconnect,
    Report,
}

impl Contact {
    fn miss(&mut self, is_connected: bool) -> Option<Action> {
        (self.silent, self.absent) = if is_connected { (self.silent + 1, 0) } else { (0, self.absent + 1) };
        match is_connected {
            true => self.silent.is_multiple_of(SILENT_ROUNDS).then_some(Action::Reconnect),
            false => (self.absent > SILENT_ROUNDS && self.absent.is_power_of_two()).then_some(Action::Report),
        }
    }
}

/// Never completes.
pub(crate) async fn follow(links: Arc<Links>, liveness: Arc<Liveness>, session: Arc<ZenohSession>) {
    let mut contacts = BTreeMap::<_, Contact>::new();
    let mut names = BTreeMap::new();
    let mut round = 0;
    let mut beats = liveness.beats();
    while beats.changed().await.is_ok() {
        session.check_held_peers();
        let statuses = liveness.statuses();
        if std::mem::replace(&mut round, statuses.round()) == round {
            continue;
        }
        names.extend(links.peers());
        let mut earlier = std::mem::take(&mut contacts);
        for (peer, id) in statuses.silent() {
            let mut contact = earlier.remove(&peer).unwrap_or_default();
            let node = names.get(&PeerId(peer.0));
            let is_announced = links.epoch_of(PeerId(peer.0)).is_some();
            match contact.miss(session.is_connected_to(id)) {
                Some(Action::Reconnect) => {
                    let (frames, pressure) = (links.stats(), pressure());
                    tracing::warn!(
                        node,
                        id,
                        is_announced,
                        ?frames,
                        pressure,
                        "a connected node does not reply; reconnecting"
                    );
                    metrics::counter!("odgm_silent_links_total").increment(1);
                    let (session, id) = (session.clone(), id.to_owned());
                    // Cancelling this would leave the connection half closed.
                    tokio::spawn(async move { session.reconnect(&id).await });
                }
                Some(Action::Report) => {
                    let (dials, pressure) = (session.redialed(), pressure());
                    tracing::info!(node, id, is_announced, ?dials, pressure, "no connection to a node");
                }
                None => {}
            }
            contacts.insert(peer, contact);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use odgm_shard_server::runtime::CoreRuntime;
    use odgm_transport::link::LinkOptions;
    use odgm_transport::options::SessionOptions;
    use odgm_transport::timer::TokioTimer;

    use super::*;

    async fn node(id: u64, connect: Vec<String>) -> (Arc<ZenohSession>, Arc<Links>) {
        let options = SessionOptions::cluster(vec!["tcp/127.0.0.1:0".into()], connect);
        let session = ZenohSession::open(&options, "test").await.unwrap();
        let options = LinkOptions::new("test", PeerId(id), format!("n{id}"), 1);
        (session.clone(), Links::open(session, Arc::new(TokioTimer::current().unwrap()), options).unwrap())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_connection_that_carries_no_replies_is_closed_and_opened_again() {
        let (session, links) = node(1, Vec::new()).await;
        let (other, other_links) = node(2, session.locators()).await;
        let [liveness, other_liveness] = [&links, &other_links].map(|links| {
            let liveness = Liveness::new(links.clone());
            let receiver = liveness.clone();
            links.serve(Arc::new(move |incoming| drop(receiver.receive(incoming))));
            let running = liveness.clone();
            tokio::spawn(
                async move { running.run::<CoreRuntime>(|| Duration::from_millis(200), || false).await },
            );
            liveness
        });
        other_liveness.update(|own| own.session = Some(other.id()));
        let mut beats = liveness.beats();
        let (events, mut presence) = tokio::sync::mpsc::unbounded_channel();
        let key = "@odgm/test/node/1/**".try_into().unwrap();
        let _watch =
            odgm_transport::Session::watch(&*other, &key, Arc::new(move |_, alive| _ = events.send(alive)))
                .unwrap();
        let scenario = async {
            for _ in 0..2 * SILENT_ROUNDS {
                beats.changed().await.unwrap();
            }
            assert_eq!((presence.recv().await, presence.is_empty()), (Some(true), true));
            // Its routes disappear, and its connection stays.
            other_links.close();
            assert_eq!([presence.recv().await, presence.recv().await], [Some(false), Some(true)]);
        };
        tokio::select! {
            () = follow(links, liveness, session) => unreachable!(),
            done = tokio::time::timeout(Duration::from_secs(60), scenario) => done.unwrap(),
        }
    }
}
