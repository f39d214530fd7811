//! Tests that a zenoh publisher detects whether it has subscribers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_transport::options::SessionOptions;
use odgm_transport::session::{Congestion, Priority, Publisher};
use odgm_transport::zenoh::ZenohSession;
use odgm_transport::{KeyExpr, Session};

async fn has_subscribers(publisher: &dyn Publisher, wanted: bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while publisher.has_subscribers() != wanted {
        assert!(Instant::now() < deadline, "heard: {}", !wanted);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publisher_detects_a_matching_subscriber() {
    let own = SessionOptions::cluster(vec!["tcp/127.0.0.1:0".to_owned()], Vec::new());
    let own = ZenohSession::open(&own, "own").await.expect("a session opens");
    let other = SessionOptions::cluster(vec!["tcp/127.0.0.1:0".to_owned()], own.locators());
    let other = ZenohSession::open(&other, "other").await.expect("a session opens");
    let key = |key: &str| KeyExpr::try_from(key.to_owned()).expect("a key");
    let publisher = own.publisher(&key("heard/**"), Priority::Events, Congestion::Drop).expect("declared");
    has_subscribers(&*publisher, false).await;
    let _subscriber = other.subscribe(&key("heard/by/one"), Arc::new(drop)).expect("it subscribes");
    has_subscribers(&*publisher, true).await;
}
