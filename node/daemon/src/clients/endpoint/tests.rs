//! Tests of the client endpoint over a simulated network.

use std::collections::HashSet;
use std::time::Duration;

use odgm_transport::sim::SimNetwork;
use odgm_transport::timer::TokioTimer;

use super::*;

const LONG: Duration = Duration::from_secs(10);

fn key(text: &str) -> KeyExpr<'static> {
    KeyExpr::try_from(text.to_owned()).unwrap()
}

/// Replies with the declared key.
fn answer(with: &'static str) -> QueryHandler {
    Arc::new(move |query| {
        let sample = Sample {
            key: key(with),
            payload: Some(with.into()),
            encoding: String::new(),
            attachment: None,
            timestamp: None,
        };
        query.respond(Ok(sample));
    })
}

async fn is_answered(session: &dyn Session, asked: &str) -> bool {
    session.call(Call::new(key(asked), LONG)).unwrap().next().await.is_some()
}

#[tokio::test(start_paused = true)]
async fn declarations_are_repeated_on_the_next_listener() {
    let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
    let (client, session) = (network.session("client"), ClientEndpoint::new(network.session("one"), None));
    let _before = session.serve(&key("a/before"), true, answer("a/before")).unwrap();
    let dropped = session.serve(&key("a/dropped"), true, answer("a/dropped")).unwrap();
    let events = session.publisher(&key("a/events"), Priority::Events, Congestion::Drop).unwrap();
    assert!(is_answered(&*client, "a/before").await && is_answered(&*client, "a/dropped").await);

    assert!(session.pause());
    let _between = session.serve(&key("a/between"), true, answer("a/between")).unwrap();
    events.put("lost".into()).unwrap();
    drop(dropped);
    assert!(!is_answered(&*client, "a/before").await);

    session.resume(network.session("two")).unwrap();
    assert!(is_answered(&*client, "a/before").await && is_answered(&*client, "a/between").await);
    assert!(!is_answered(&*client, "a/dropped").await);
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let _heard = client.subscribe(&key("a/events"), Arc::new(move |sample| drop(tell.send(sample)))).unwrap();
    events.put("came".into()).unwrap();
    assert_eq!(told.recv().await.unwrap().payload.unwrap(), "came");
}

#[tokio::test(start_paused = true)]
async fn a_token_that_disappears_between_two_listeners_is_reported() {
    let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
    let session = ClientEndpoint::new(network.session("one"), None);
    let other = network.session("other");
    let (stays, goes) =
        (other.announce(&key("live/stays")).unwrap(), other.announce(&key("live/goes")).unwrap());
    let seen = Arc::new(Mutex::new(HashSet::new()));
    let noted = seen.clone();
    let note: LivenessHandler = Arc::new(move |key, is_alive| {
        let mut seen = noted.lock().unwrap();
        if is_alive {
            seen.insert(key.to_string())
        } else {
            seen.remove(key.as_str())
        };
    });
    let _watch = session.watch(&key("live/*"), note).unwrap();
    tokio::time::sleep(LONG).await;
    assert_eq!(seen.lock().unwrap().len(), 2);

    assert!(session.pause());
    drop(goes);
    session.resume(network.session("two")).unwrap();
    tokio::time::sleep(LONG).await;
    assert_eq!(*seen.lock().unwrap(), HashSet::from(["live/stays".to_owned()]));
    drop(stays);
}

#[tokio::test(start_paused = true)]
async fn a_closed_endpoint_accepts_no_other_listener() {
    let network = SimNetwork::new(1, Arc::new(TokioTimer::current().unwrap()));
    let session = ClientEndpoint::new(network.session("one"), None);
    assert!(session.pause());
    session.close().unwrap();
    let next = network.session("two");
    session.resume(next.clone()).unwrap();
    assert!(next.announce(&key("live/two")).is_err());
    assert!(!session.pause());
}

#[tokio::test(start_paused = true)]
async fn the_dialer_serves_during_a_reload_and_nothing_serves_after_leaving() {
    let [here, there] = [1, 2].map(|seed| SimNetwork::new(seed, Arc::new(TokioTimer::current().unwrap())));
    let (local, remote) = (here.session("client"), there.session("client"));
    let endpoint = ClientEndpoint::new(here.session("one"), Some(there.session("dialer")));
    let _before = endpoint.serve(&key("a/before"), true, answer("a/before")).unwrap();
    assert!(endpoint.pause());
    let _between = endpoint.serve(&key("a/between"), true, answer("a/between")).unwrap();
    assert!(is_answered(&*remote, "a/before").await && is_answered(&*remote, "a/between").await);
    assert!(!is_answered(&*local, "a/before").await);
    endpoint.resume(here.session("two")).unwrap();
    assert!(is_answered(&*local, "a/between").await);

    endpoint.leave(SessionOptions::default(), "a", "the reason".to_owned()).await;
    let _after = endpoint.serve(&key("a/after"), true, answer("a/after")).unwrap();
    for name in ["a/before", "a/after"] {
        assert!(!is_answered(&*local, name).await && !is_answered(&*remote, name).await, "{name}");
    }
    assert_eq!(endpoint.closed(), Some("the reason"));
    assert!(!endpoint.pause());
}
