//! A port that a test or a benchmark keeps, so that whoever listens on it can end and begin again.

use std::net::Ipv4Addr;

use tokio::net::TcpSocket;

/// A port of this machine that nobody else gets, whether somebody listens on it or not. Free again when this is dropped.
///
/// It holds a socket that is bound and never listens. The system does not give such a port to programs that ask for any free
/// one. A program that names it and sets `SO_REUSEADDR` can listen on it; zenoh and tokio do so.
#[derive(Debug)]
pub struct HeldPort {
    endpoint: String,
    number: u16,
    _socket: TcpSocket,
}

impl HeldPort {
    /// Any port that is free.
    ///
    /// # Panics
    /// When there is none.
    pub fn any() -> Self {
        HeldPort::bind().expect("a free port")
    }

    /// Any port that is free.
    ///
    /// # Errors
    /// When there is none.
    pub fn bind() -> std::io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let number = socket.local_addr()?.port();
        Ok(HeldPort { endpoint: format!("tcp/127.0.0.1:{number}"), number, _socket: socket })
    }

    /// Its number.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// As zenoh names it, such as `tcp/127.0.0.1:40001`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// As everybody else does, such as `127.0.0.1:40001`.
    pub fn address(&self) -> &str {
        self.endpoint.trim_start_matches("tcp/")
    }
}
