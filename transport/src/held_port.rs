//! A port reserved by a test or benchmark, so that its listener can stop and restart.

use std::net::Ipv4Addr;

use tokio::net::TcpSocket;

/// A local port that stays reserved whether or not anything listens on it. Released on drop.
///
/// It holds a socket that is bound but never listens. The system does not assign such a port to programs that
/// request an ephemeral port. A program that binds it explicitly with `SO_REUSEADDR` can listen on it, as
/// zenoh and tokio do. Systems other than Linux do not allow that, so there the port is only known to have been free.
#[derive(Debug)]
pub struct HeldPort {
    endpoint: String,
    number: u16,
    _socket: Option<TcpSocket>,
}

impl HeldPort {
    /// Reserves any free port.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn any() -> Self {
        HeldPort::bind().expect("a free port")
    }

    /// Reserves any free port.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub fn bind() -> std::io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let number = socket.local_addr()?.port();
        let _socket = crate::platform::SHARES_BOUND_PORTS.then_some(socket);
        Ok(HeldPort { endpoint: format!("tcp/127.0.0.1:{number}"), number, _socket })
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns the zenoh endpoint, such as `tcp/127.0.0.1:40001`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the socket address, such as `127.0.0.1:40001`.
    pub fn address(&self) -> &str {
        self.endpoint.trim_start_matches("tcp/")
    }
}
