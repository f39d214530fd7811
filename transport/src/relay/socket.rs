//! The options of a TCP socket, as zenoh reads them from its settings and after the `#` of an endpoint.

use std::io;
use std::net::SocketAddr;

use socket2::SockRef;
use tokio::net::TcpSocket;

/// `None` keeps the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SocketOptions {
    pub(super) send_bytes: Option<u32>,
    pub(super) receive_bytes: Option<u32>,
    pub(super) interface: Option<String>,
    /// The whole traffic class, which zenoh calls `dscp`.
    pub(super) class: Option<u32>,
    /// The local address of a dialed connection.
    pub(super) source: Option<SocketAddr>,
}

impl SocketOptions {
    /// Returns `None` for any other option, and for an invalid one, which zenoh then reports.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| match text.strip_prefix("0x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        };
        let mut options = SocketOptions::default();
        for option in text.split(';') {
            match option.split_once('=')? {
                ("so_sndbuf", bytes) => options.send_bytes = Some(bytes.parse().ok()?),
                ("so_rcvbuf", bytes) => options.receive_bytes = Some(bytes.parse().ok()?),
                ("iface", name) => options.interface = Some(name.to_owned()),
                ("bind", address) => options.source = Some(address.parse().ok()?),
                ("dscp", bits) => {
                    options.class = Some(bits.split('|').try_fold(0, |all, it| Some(all | number(it)?))?);
                }
                _ => return None,
            }
        }
        (options.interface.is_none() || options.source.is_none()).then_some(options)
    }

    /// Creates a socket of the family of an address. Accepted connections inherit its options.
    pub(super) fn create(&self, address: SocketAddr) -> io::Result<TcpSocket> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        self.send_bytes.map_or(Ok(()), |bytes| socket.set_send_buffer_size(bytes))?;
        self.receive_bytes.map_or(Ok(()), |bytes| socket.set_recv_buffer_size(bytes))?;
        if let Some(name) = &self.interface {
            zenoh_util::net::set_bind_to_device_tcp_socket(&socket, name).map_err(io::Error::other)?;
        }
        match (self.class, address) {
            (Some(class), SocketAddr::V4(_)) => SockRef::from(&socket).set_tos_v4(class)?,
            (Some(class), SocketAddr::V6(_)) => SockRef::from(&socket).set_tclass_v6(class)?,
            (None, _) => {}
        }
        socket.set_nodelay(true)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_options_of_an_endpoint_reach_its_socket() {
        let options = SocketOptions::parse("iface=lo;so_sndbuf=40000;dscp=0x20|8").unwrap();
        let socket = options.create(([127, 0, 0, 1], 0).into()).unwrap();
        assert_eq!(socket.device().unwrap().as_deref(), Some(&b"lo"[..]));
        // Linux doubles the size.
        assert_eq!(socket.send_buffer_size().unwrap(), 80_000);
        assert_eq!(SockRef::from(&socket).tos_v4().unwrap(), 0x28);
        for other in ["enable_mtls=true", "iface=lo;so_rcvbuf=x", "iface", "iface=lo;bind=127.0.0.1:0"] {
            assert_eq!(SocketOptions::parse(other), None, "{other}");
        }
    }
}
