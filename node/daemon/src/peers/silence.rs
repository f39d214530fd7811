//! Reopens the connection to a node that has stopped replying, and logs the state of that connection.
//!
//! zenoh closes a connection that carries nothing. It cannot tell when one carries its keep-alives, but has lost the
//! routes for our messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_transport::link::{Links, PeerId, RpcError};
use odgm_transport::uptime;
use odgm_transport::zenoh::ZenohSession;

use super::messages::{NodeReply, NodeRequest};
use crate::process::pressure::pressure;

/// The pause between two rounds of requests.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// Number of rounds without a reply after which a node is silent. Rounds are counted instead of time, because this
/// process may itself have been frozen.
const SILENT_ROUNDS: u32 = 3;
/// Number of rounds after which a node without a connection is forgotten.
const FORGET_ROUNDS: u32 = 1_800;

/// A node that has replied before.
#[derive(Debug, Default)]
struct Contact {
    name: String,
    session: String,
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

/// Asks every node after each `interval`. Never completes.
pub(crate) async fn watch(links: Arc<Links>, session: Arc<ZenohSession>, interval: Duration) {
    let mut contacts = BTreeMap::<PeerId, Contact>::new();
    loop {
        uptime::pause(interval).await;
        let (present, mut missing) = (links.peers(), std::mem::take(&mut contacts));
        let replies = join_all(present.keys().map(|peer| links.ask(*peer, &NodeRequest::Session))).await;
        for ((peer, name), reply) in present.iter().zip(replies) {
            if !matches!(reply, Err(RpcError::Undelivered(_))) {
                missing.remove(peer);
            }
            if let Ok(NodeReply::Session(session)) = reply {
                contacts.insert(*peer, Contact { name: name.clone(), session, ..Contact::default() });
            }
        }
        for (peer, mut contact) in missing.into_iter().filter(|(_, contact)| contact.absent < FORGET_ROUNDS) {
            let action = contact.miss(session.is_connected_to(&contact.session));
            let (node, id, is_announced) = (&contact.name, &contact.session, present.contains_key(&peer));
            match action {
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
                    let (session, id) = (session.clone(), id.clone());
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
    use odgm_transport::link::LinkOptions;
    use odgm_transport::options::SessionOptions;
    use odgm_transport::timer::TokioTimer;
    use tokio::sync::watch::Sender;

    use super::*;
    use crate::peers::messages::encode;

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
        let (asked, id) = (Sender::new(0), other.id());
        let mut rounds = asked.subscribe();
        other_links.serve(Arc::new(move |incoming| {
            incoming.reply.unwrap().send(encode(&NodeReply::Session(id.clone())));
            asked.send_modify(|count| *count += 1);
        }));
        let (events, mut presence) = tokio::sync::mpsc::unbounded_channel();
        let key = "@odgm/test/node/1/**".try_into().unwrap();
        let _watch =
            odgm_transport::Session::watch(&*other, &key, Arc::new(move |_, alive| _ = events.send(alive)))
                .unwrap();
        let scenario = async {
            rounds.wait_for(|count| *count > 2 * SILENT_ROUNDS).await.unwrap();
            assert_eq!((presence.recv().await, presence.is_empty()), (Some(true), true));
            // Its routes disappear, and its connection stays.
            other_links.close();
            assert_eq!([presence.recv().await, presence.recv().await], [Some(false), Some(true)]);
        };
        tokio::select! {
            () = watch(links, session, Duration::from_millis(200)) => unreachable!(),
            done = tokio::time::timeout(Duration::from_secs(60), scenario) => done.unwrap(),
        }
    }
}
