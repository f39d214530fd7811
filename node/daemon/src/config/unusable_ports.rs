//! Finds the configured addresses that a node could not listen on, and names the setting that fixes each.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};

use socket2::{Domain, Socket, Type};

use super::Configuration;

const FIXED_ROLES: &str = "access.listeners";

impl Configuration {
    /// Tries to bind each listening address, and returns a remedy for each that fails. It never listens, so no
    /// client notices. Call it before the node opens its own ports. Resolving a host name may block.
    pub fn unusable_ports(&self) -> Vec<String> {
        self.listening().filter_map(|(setting, endpoint)| remedy(setting, endpoint)).collect()
    }

    /// Returns each listening address with its setting.
    pub(super) fn listening(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let zenoh = self.zenoh.listen.iter().map(|endpoint| ("zenoh.listen", endpoint));
        let cluster = self.cluster.listen.iter().map(|endpoint| ("cluster.listen", endpoint));
        let fixed = self.fixed_roles.listeners.keys().map(|endpoint| (FIXED_ROLES, endpoint));
        zenoh.chain(cluster).chain([("http.listen", &self.http.listen)]).chain(fixed)
    }
}

fn remedy(setting: &str, endpoint: &str) -> Option<String> {
    // The options of an endpoint may hold a private key.
    let locator = endpoint.split(['?', '#']).next()?;
    let (kind, address) = match locator.split_once('/') {
        Some(("tcp" | "tls", address)) => (Type::STREAM, address),
        Some(("udp" | "quic", address)) => (Type::DGRAM, address),
        Some(_) => return None,
        None => (Type::STREAM, locator),
    };
    let (without_port, _) = locator.rsplit_once(':')?;
    let other_port = match setting {
        FIXED_ROLES => format!("choose another port in {setting}"),
        _ => format!("choose another port with --set {setting}={without_port}:PORT"),
    };
    match bind(address.to_socket_addrs().ok()?.next()?, kind).err()?.kind() {
        ErrorKind::AddrInUse => Some(format!("Another program uses {address}: stop it, or {other_port}")),
        ErrorKind::PermissionDenied => Some(format!("This user may not listen on {address}: {other_port}")),
        ErrorKind::AddrNotAvailable => Some(format!(
            "{address} is not an address of this machine: correct {setting}, where 0.0.0.0 means all its addresses"
        )),
        _ => None,
    }
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    // As for a real listener, the closed connections of an earlier process must not count.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())
}
