//! When the frames between two nodes with a secret have a MAC.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_transport::held_port::HeldPort;
use odgm_transport::link::{Class, LinkOptions, Links, PeerId};
use odgm_transport::node_identity::NodeIdentity;
use odgm_transport::options::SessionOptions;
use odgm_transport::secrets::Secrets;
use odgm_transport::timer::TokioTimer;
use odgm_transport::zenoh::ZenohSession;

const SECRET: &[u8] = b"the secret of all";
const DEADLINE: Duration = Duration::from_secs(60);
/// A frame with one empty message, and its MAC.
const FRAME_BYTES: u64 = 61;
const MAC_BYTES: u64 = 32;

/// Opens a node that echoes requests.
async fn node(id: u64, options: &SessionOptions, secrets: Secrets) -> (Arc<Links>, Arc<ZenohSession>) {
    let session = ZenohSession::open(options, "test").await.unwrap();
    let mut options = LinkOptions::new("test", PeerId(id), format!("node-{id}"), id);
    options.secrets = secrets;
    let links = Links::open(session.clone(), Arc::new(TokioTimer::current().unwrap()), options).unwrap();
    links.serve(Arc::new(|incoming| incoming.reply.into_iter().for_each(|it| it.send(Bytes::new()))));
    (links, session)
}

async fn await_peer(links: &Links) {
    let mut peers = links.watch();
    tokio::time::timeout(DEADLINE, peers.wait_for(|peers| !peers.is_empty())).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frame_has_a_mac_unless_both_sessions_admit_only_nodes() {
    for (is_encrypted, has_open_port, mac_bytes) in
        [(true, false, 0), (true, true, MAC_BYTES), (false, false, MAC_BYTES)]
    {
        let port = HeldPort::any();
        let mut listening = SessionOptions::cluster(vec![port.endpoint().to_owned()], Vec::new());
        let mut dialing = SessionOptions::cluster(Vec::new(), listening.listen.clone());
        if is_encrypted {
            let identities = [NodeIdentity::derive(SECRET)];
            listening = listening.between(&identities).unwrap();
            dialing = dialing.between(&identities).unwrap();
        }
        listening.listen.extend(has_open_port.then(|| "tcp/127.0.0.1:0".to_owned()));
        let (one, _first) = node(1, &listening, Secrets::parse(SECRET).unwrap()).await;
        let (two, _second) = node(2, &dialing, Secrets::parse(SECRET).unwrap()).await;
        await_peer(&one).await;
        await_peer(&two).await;
        // The presence of a peer may overtake its version.
        let settled = async {
            loop {
                let before = two.stats();
                two.request(one.me(), Class::Control, Bytes::new(), DEADLINE).await.unwrap();
                if two.stats().bytes_sent - before.bytes_sent == FRAME_BYTES + mac_bytes {
                    return;
                }
            }
        };
        tokio::time::timeout(DEADLINE, settled).await.expect("a frame has the expected size");
        assert_eq!((one.stats().unauthentic, two.stats().unauthentic), (0, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_session_rejects_a_frame_without_a_mac() {
    let port = HeldPort::any();
    let listening = SessionOptions::cluster(vec![port.endpoint().to_owned()], Vec::new());
    let (one, _first) = node(1, &listening, Secrets::parse(SECRET).unwrap()).await;
    let dialing = SessionOptions::cluster(Vec::new(), listening.listen.clone());
    let (two, _second) = node(2, &dialing, Secrets::default()).await;
    await_peer(&two).await;
    let rejected = async {
        while one.stats().unauthentic == 0 {
            let reply = two.request(one.me(), Class::Control, Bytes::new(), Duration::from_millis(100)).await;
            assert!(reply.is_err());
        }
    };
    tokio::time::timeout(DEADLINE, rejected).await.unwrap();
    assert_eq!(one.stats().frames_received, 0);
}
