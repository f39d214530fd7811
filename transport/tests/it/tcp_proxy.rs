//! Effects of the test proxy and held ports on a connection.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use odgm_transport::held_port::HeldPort;
use odgm_transport::tcp_proxy::TcpProxy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Wire {
    proxy: TcpProxy,
    dialer: TcpStream,
    dialed: TcpStream,
    listener: TcpListener,
}

async fn wire() -> Wire {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let proxy = TcpProxy::to(&format!("tcp/{}", listener.local_addr().unwrap()));
    let dialer = dial(&proxy).await;
    let (dialed, _) = listener.accept().await.unwrap();
    Wire { proxy, dialer, dialed, listener }
}

async fn dial(proxy: &TcpProxy) -> TcpStream {
    TcpStream::connect(proxy.endpoint().trim_start_matches("tcp/")).await.unwrap()
}

async fn read(stream: &mut TcpStream) -> [u8; 4] {
    let mut four = [0; 4];
    tokio::time::timeout(TIMEOUT, stream.read_exact(&mut four)).await.unwrap().unwrap();
    four
}

async fn is_over(stream: &mut TcpStream) -> bool {
    let read = tokio::time::timeout(TIMEOUT, stream.read(&mut [0])).await.unwrap();
    matches!(read, Ok(0) | Err(_))
}

#[tokio::test]
async fn a_blocked_direction_buffers_data_while_the_other_stays_open() {
    let Wire { proxy, mut dialer, mut dialed, .. } = wire().await;
    proxy.there().block();
    dialer.write_all(b"held").await.unwrap();
    dialed.write_all(b"back").await.unwrap();
    assert_eq!(&read(&mut dialer).await, b"back");
    let silent = tokio::time::timeout(Duration::from_millis(50), dialed.read_u8()).await;
    assert!(silent.is_err(), "{silent:?}");
    proxy.there().restore();
    assert_eq!(&read(&mut dialed).await, b"held");
    assert_eq!(proxy.bytes(), 8);
}

#[tokio::test]
async fn a_delayed_direction_delivers_later_and_in_order() {
    let Wire { proxy, mut dialer, mut dialed, .. } = wire().await;
    proxy.there().delay(Duration::from_millis(40));
    let sent = Instant::now();
    dialer.write_all(b"onetwo__").await.unwrap();
    assert_eq!((&read(&mut dialed).await, &read(&mut dialed).await), (b"onet", b"wo__"));
    assert!(sent.elapsed() >= Duration::from_millis(40));
}

#[tokio::test]
async fn a_rate_limited_direction_does_not_exceed_its_rate() {
    let Wire { proxy, mut dialer, mut dialed, .. } = wire().await;
    proxy.there().limit(100);
    let sent = Instant::now();
    dialer.write_all(b"onetwo__").await.unwrap();
    assert_eq!((&read(&mut dialed).await, &read(&mut dialed).await), (b"onet", b"wo__"));
    assert!(sent.elapsed() >= Duration::from_millis(80));
}

#[tokio::test]
async fn breaking_a_connection_closes_both_ends() {
    let Wire { proxy, mut dialer, mut dialed, listener } = wire().await;
    dialer.write_all(b"here").await.unwrap();
    assert_eq!(&read(&mut dialed).await, b"here");
    proxy.back().break_connections();
    assert!(is_over(&mut dialer).await && is_over(&mut dialed).await);
    dial(&proxy).await;
    listener.accept().await.unwrap();
    proxy.there().close();
    assert!(is_over(&mut dial(&proxy).await).await, "a closed way refuses");
}

#[tokio::test]
async fn a_half_closed_connection_stays_open_for_the_dialer_until_closed() {
    let Wire { proxy, mut dialer, mut dialed, .. } = wire().await;
    proxy.there().half_close();
    assert!(is_over(&mut dialed).await);
    let silent = tokio::time::timeout(Duration::from_millis(50), dialer.read(&mut [0])).await;
    assert!(silent.is_err(), "{silent:?}");
    proxy.there().close();
    proxy.there().restore();
    assert!(is_over(&mut dialer).await);
}

#[tokio::test]
async fn a_held_port_can_be_bound_repeatedly_and_refuses_connections_in_between() {
    let port = HeldPort::any();
    for _ in 0..3 {
        let refused = TcpStream::connect(port.address()).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let listener = TcpListener::bind(port.address()).await.unwrap();
        TcpStream::connect(port.address()).await.unwrap();
        drop(listener);
    }
    let others: Vec<HeldPort> = (0..500).map(|_| HeldPort::any()).collect();
    assert!(others.iter().all(|other| other.number() != port.number()));
}
