//! The link between the demo's patrol robot and the site, which fails at regular times.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::commands::scratch::Ports;

/// Forwards the robot's connections to the first node of the site that runs.
pub(super) struct Radio {
    listener: TcpListener,
    site: Vec<String>,
}

impl Radio {
    pub(super) async fn to(site: &[Ports]) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Radio { listener, site: site.iter().map(|ports| ports.clients.address().to_owned()).collect() })
    }

    pub(super) fn endpoint(&self) -> io::Result<String> {
        Ok(format!("tcp/{}", self.listener.local_addr()?))
    }

    /// Forwards connections for a time, and then breaks them.
    pub(super) async fn carry(&self, time: Duration) {
        let mut connections = JoinSet::new();
        self.accept(time, |robot| drop(connections.spawn(forward(robot, self.site.clone())))).await;
    }

    /// Closes each new connection for a time.
    pub(super) async fn fail(&self, time: Duration) {
        self.accept(time, drop).await;
    }

    async fn accept(&self, time: Duration, mut handle: impl FnMut(TcpStream)) {
        let end = tokio::time::Instant::now() + time;
        while let Ok(Ok((robot, _))) = tokio::time::timeout_at(end, self.listener.accept()).await {
            handle(robot);
        }
        tokio::time::sleep_until(end).await;
    }
}

async fn forward(mut robot: TcpStream, site: Vec<String>) -> io::Result<()> {
    for address in site {
        if let Ok(mut node) = TcpStream::connect(address).await {
            robot.set_nodelay(true)?;
            node.set_nodelay(true)?;
            return tokio::io::copy_bidirectional(&mut robot, &mut node).await.map(drop);
        }
    }
    Ok(())
}
