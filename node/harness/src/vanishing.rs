//! Clients that lose their link during the handshake: they send its first bytes, and then neither continue
//! nor close.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// What a client had sent when it vanished: nothing, part of a TLS record header, and part of a ClientHello.
const BEGINNINGS: [&[u8]; 3] =
    [&[], &[0x16, 0x03], &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00, 0x01, 0xfc, 0x03, 0x03]];
/// Needed because a frozen or overloaded node does not accept connections.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Opens up to `count` such connections to a `tls/` endpoint. They stay open until the result is dropped.
pub async fn vanishing_clients(endpoint: &str, count: usize) -> Vec<TcpStream> {
    let (address, mut open) = (endpoint.trim_start_matches("tls/"), Vec::new());
    for beginning in BEGINNINGS.iter().cycle().take(count) {
        let Ok(Ok(mut socket)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
        else {
            break;
        };
        if socket.write_all(beginning).await.is_ok() {
            open.push(socket);
        }
    }
    open
}
