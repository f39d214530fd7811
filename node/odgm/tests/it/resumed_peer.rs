//! A peer that continues a closed transport on a new connection still uses the key ids of the earlier one.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use odgm_harness::{Node, until};

/// Forwards one connection. With `is_resumed`, the peer's frames do not begin with the number in its `OpenSyn`.
fn forward(listener: &TcpListener, node: &str, is_resumed: bool) {
    let (mut peer, mut node) = (listener.accept().unwrap().0, TcpStream::connect(node).unwrap());
    let (mut to_peer, mut from_node) = (peer.try_clone().unwrap(), node.try_clone().unwrap());
    std::thread::spawn(move || std::io::copy(&mut from_node, &mut to_peer));
    for is_open in [false, true] {
        let mut length = [0; 2];
        peer.read_exact(&mut length).unwrap();
        let mut message = vec![0; u16::from_le_bytes(length).into()];
        peer.read_exact(&mut message).unwrap();
        // The number follows the header and the lease, which take a byte each.
        if is_open && is_resumed {
            message[2] ^= 1;
        }
        node.write_all(&[&length[..], &message].concat()).unwrap();
    }
    let _ = std::io::copy(&mut peer, &mut node);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_puts_of_a_peer_that_continues_a_closed_transport_are_not_stored() {
    const WARNING: &str = "ignoring a peer that continues a closed connection";
    let mut node = Node::start();
    assert_eq!(node.terminate(), Some(0));
    // A node that other machines can reach uses the relay by default, if its open file limit suffices.
    node.set("zenoh.config={transport: {unicast: {max_sessions: 50}}}");
    node.set(&format!("zenoh.listen=[{}]", node.endpoint().replace("127.0.0.1", "0.0.0.0")));
    node.restart();
    let mut peers = Vec::new();
    for (key, is_resumed) in [("resumed", true), ("new", false)] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = zenoh::Config::default();
        config
            .insert_json5("connect/endpoints", &format!("['tcp/{}']", listener.local_addr().unwrap()))
            .unwrap();
        config.insert_json5("listen/endpoints", "[]").unwrap();
        config.insert_json5("scouting", "{multicast: {enabled: false}, gossip: {enabled: false}}").unwrap();
        let address = node.endpoint().trim_start_matches("tcp/").to_owned();
        std::thread::spawn(move || forward(&listener, &address, is_resumed));
        let peer = zenoh::open(config).await.unwrap();
        until("the node has seen the peer", || {
            zenoh::Wait::wait(peer.put(format!("odgm/default/*/{key}"), "x")).unwrap();
            if is_resumed {
                node.log().contains(WARNING)
            } else {
                node.run(&["get", "default/new"]).status.success()
            }
        });
        peers.push(peer);
    }
    assert!(node.refused(&["get", "default/resumed"]).contains("NOT_FOUND"));
    assert_eq!(node.log().matches(WARNING).count(), 1);
}
