//! `access.listeners` and `access.routers`: endpoints that give roles without a login.

use std::collections::BTreeMap;

use odgm_transport::options::SessionOptions;

use super::endpoints::{collide, is_encrypted, is_endpoint, is_multicast, port};
use super::{Configuration, ORDINAL};

/// The roles of endpoints at which nobody logs in.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FixedRoles {
    /// Roles by a further endpoint to listen on, such as `tcp/192.168.7.1:7450`. Anyone who reaches it has exactly
    /// these roles, without a login.
    pub listeners: BTreeMap<String, Vec<String>>,
    /// Roles by the endpoint of a zenoh router without logins, to which the node connects. All programs behind the
    /// router have these roles.
    pub routers: BTreeMap<String, Vec<String>>,
}

/// Returns why the node cannot listen on an endpoint with fixed roles.
pub(super) fn listener_problem(endpoint: &str) -> Option<&'static str> {
    if !is_plain(endpoint) || endpoint.contains(ORDINAL) {
        return Some(
            "the name must be tcp|udp|tls|quic/host:port, without options and with a port other than 0",
        );
    }
    is_multicast(endpoint).then_some("must not be a multicast group, to which no access rules apply")
}

/// Returns why the node cannot connect to a router.
pub(super) fn router_problem(endpoint: &str) -> Option<&'static str> {
    (!is_dialable(endpoint) || endpoint.contains(ORDINAL))
        .then_some("the name must be tcp|tls|quic/host:port, without options and with a port other than 0")
}

/// Returns whether the relay can dial an endpoint.
pub(super) fn is_dialable(endpoint: &str) -> bool {
    is_plain(endpoint) && !endpoint.starts_with("udp/")
}

fn is_plain(endpoint: &str) -> bool {
    is_endpoint(endpoint) && !endpoint.contains(['?', '#']) && port(endpoint) != Some(0)
}

impl Configuration {
    /// Returns the endpoints that conflict with other settings, each with its section and the problem.
    pub(super) fn fixed_role_conflicts(&self) -> Vec<(&'static str, &String, String)> {
        let FixedRoles { listeners, routers } = &self.fixed_roles;
        let settings = self.zenoh_settings();
        let has_certificate = ["", "_base64"]
            .iter()
            .any(|form| settings.get(&format!("transport/link/tls/listen_certificate{form}")).is_some());
        let mut conflicts = Vec::new();
        for endpoint in listeners.keys() {
            let mut others = self.listening().filter(|(_, other)| !std::ptr::eq(*other, endpoint));
            if let Some((setting, _)) = others.find(|(_, other)| collide(endpoint, other)) {
                conflicts.push((
                    "listeners",
                    endpoint,
                    format!("needs a port of its own: {setting} also uses this one"),
                ));
            }
            if is_encrypted(endpoint) && !has_certificate {
                conflicts.push((
                    "listeners",
                    endpoint,
                    "requires zenoh.config.transport.link.tls.listen_certificate".to_owned(),
                ));
            }
        }
        for endpoint in routers.keys().filter(|endpoint| self.zenoh.connect.contains(endpoint)) {
            conflicts.push((
                "routers",
                endpoint,
                "must not also be in zenoh.connect, which lists only nodes".to_owned(),
            ));
        }
        conflicts
    }

    /// Returns the client session's options with further listen endpoints, for reading the certificates of all.
    pub(crate) fn client_session_with<'a>(
        &self,
        listeners: impl Iterator<Item = &'a String>,
    ) -> SessionOptions {
        let mut options = self.client_session();
        options.listen.extend(listeners.cloned());
        options
    }
}
