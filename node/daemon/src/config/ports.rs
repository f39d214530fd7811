//! Describes who can reach each port of a node, and what protects it.

use std::fmt;

use odgm_transport::settings::ZenohSettings;
use serde::Serialize;
use serde_json::Value;

use super::access::ALL;
use super::endpoints::{DICTIONARY, is_encrypted, is_loopback, is_mutual};
use super::{AccessSection, Configuration, Grant};

/// What the HTTP port offers of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DataAccess {
    Off,
    ReadOnly,
    ReadWrite,
}

/// One listening address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Port {
    /// `client`, `cluster` or `http`; or `router` for the port of a router that the node connects to.
    port: &'static str,
    address: String,
    reachable_from: String,
    protection: String,
    /// Whether anyone on the network can read or change data.
    open: bool,
}

impl Port {
    /// Logs the description, as a warning if the port is open.
    pub(crate) fn log(&self) {
        if self.open { tracing::warn!("{self}") } else { tracing::info!("{self}") }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Port { port, address, reachable_from, protection, .. } = self;
        write!(f, "{port} port {address}: reachable from {reachable_from}; {protection}")
    }
}

impl Configuration {
    /// Describes the endpoints of the client port and of the cluster port.
    pub fn zenoh_ports(&self) -> Vec<Port> {
        let settings = self.zenoh_settings();
        let mut ports: Vec<_> =
            self.zenoh.listen.iter().map(|at| self.client_port(Some(at), &settings)).collect();
        if ports.is_empty() {
            ports.push(self.client_port(None, &settings));
        }
        ports.extend(self.access_section().iter().flat_map(|access| self.fixed_role_ports(access)));
        ports.extend(self.cluster.listen.iter().map(|endpoint| self.cluster_port(endpoint)));
        ports
    }

    /// Describes the endpoints of `access` that need no login.
    pub(crate) fn fixed_role_ports(&self, access: &AccessSection) -> Vec<Port> {
        let settings = self.zenoh_settings();
        let protection = |who: &str, endpoint: &str, roles: &[String]| {
            let role = |name: &String| {
                format!(
                    "the role {name} ({})",
                    Vec::from_iter(access.grants(name).iter().map(allowed)).join("; ")
                )
            };
            let roles = Vec::from_iter(roles.iter().map(role)).join(" and ");
            format!("no login: {who} has {roles}; {}", encryption(is_encrypted(endpoint)))
        };
        let listeners = access.listeners.iter().map(|(endpoint, roles)| {
            let is_mutual = is_mutual(endpoint, &settings);
            let who = if is_mutual { "any client with a certificate" } else { "any client" };
            Port {
                port: "client",
                address: endpoint.clone(),
                reachable_from: reach(is_loopback(endpoint)).to_owned(),
                protection: protection(who, endpoint, roles),
                open: !is_mutual && !is_loopback(endpoint),
            }
        });
        // Even a router on this machine may listen on the network.
        let routers = access.routers.iter().map(|(endpoint, roles)| Port {
            port: "router",
            address: endpoint.clone(),
            reachable_from: "that router's network".to_owned(),
            protection: protection("any program behind it", endpoint, roles),
            open: true,
        });
        listeners.chain(routers).collect()
    }

    /// Returns what the HTTP port offers of the data. `has_file` says whether there is a configuration file.
    pub fn data_access(&self, has_file: bool) -> DataAccess {
        // zenoh's own settings can require a login.
        let is_unconfigured = !has_file && self.access.is_none() && self.zenoh.config.is_empty();
        match self.http.data {
            Some(true) => DataAccess::ReadWrite,
            None if is_unconfigured && is_loopback(&self.http.listen) => DataAccess::ReadOnly,
            Some(false) | None => DataAccess::Off,
        }
    }

    /// Describes the HTTP port.
    pub fn http_port(&self, data: DataAccess) -> Port {
        let http = &self.http;
        let token = match (http.token_file.is_empty(), http.trust_localhost) {
            (true, _) => None,
            (false, true) => Some("the token, except from localhost"),
            (false, false) => Some("the token"),
        };
        let login = self.access.as_ref().map(|_| "a login").or(token);
        let needs = |what: Option<&str>| {
            what.map_or_else(|| "not protected".to_owned(), |what| format!("protected by {what}"))
        };
        let served = match data {
            DataAccess::Off => "the console (no data) is",
            DataAccess::ReadOnly => "the console and the data (read-only) are",
            DataAccess::ReadWrite => "the console and the data (read and write) are",
        };
        let encryption = match (http.certificate_file.is_empty(), login) {
            (false, _) => "encrypted",
            (true, Some(_)) => "not encrypted, so credentials are sent in the clear",
            (true, None) => "not encrypted",
        };
        let is_local = is_loopback(&http.listen);
        let pages = match http.origins.as_slice() {
            [] => String::new(),
            origins => format!("; pages of {} may send requests", origins.join(", ")),
        };
        Port {
            port: "http",
            address: http.listen.clone(),
            reachable_from: reach(is_local).to_owned(),
            protection: format!(
                "metrics and status are {}; {served} {}; {encryption}{pages}",
                needs(token),
                needs(login)
            ),
            open: !is_local && login.is_none() && data != DataAccess::Off,
        }
    }

    fn client_port(&self, endpoint: Option<&str>, settings: &ZenohSettings) -> Port {
        let checks = [
            (self.access.is_some(), "logins and roles"),
            (requires_login(settings), "zenoh's logins"),
            (denies_anything(settings), "zenoh's access rules"),
            (endpoint.is_some_and(|endpoint| is_mutual(endpoint, settings)), "client certificates"),
        ];
        let checks: Vec<_> = checks.iter().filter(|(is_on, _)| *is_on).map(|(_, check)| *check).collect();
        let is_local = endpoint.is_none_or(is_loopback);
        let mut reachable_from = reach(is_local).to_owned();
        // A session also serves the sessions that it connects to.
        let scouts = settings.flag("scouting/multicast/enabled") == Some(true);
        let dials = scouts || self.zenoh.connect.iter().any(|endpoint| !is_loopback(endpoint));
        if is_local && dials {
            reachable_from =
                "this machine, and through the zenoh sessions that the node connects to".to_owned();
        }
        let protection = match checks.is_empty() {
            true => "not protected: any client can read, write and administer".to_owned(),
            false => format!("protected by {}", checks.join(" and ")),
        };
        Port {
            port: "client",
            address: endpoint.map_or("(none)", locator).to_owned(),
            reachable_from,
            protection: format!("{protection}; {}", encryption(endpoint.is_some_and(is_encrypted))),
            open: checks.is_empty() && (!is_local || dials),
        }
    }

    fn cluster_port(&self, endpoint: &str) -> Port {
        let protection = match (self.cluster.secret_file.is_empty(), self.access.is_some()) {
            (false, _) => Some("protected by the cluster secret"),
            (true, true) => Some("protected: no other node can log in"),
            (true, false) if is_mutual(endpoint, &ZenohSettings::default()) => {
                Some("protected by certificates")
            }
            (true, false) => None,
        };
        let encryption = encryption(self.access.is_some() || is_encrypted(endpoint));
        Port {
            port: "cluster",
            address: locator(endpoint).to_owned(),
            reachable_from: reach(is_loopback(endpoint)).to_owned(),
            protection: format!(
                "{}; {encryption}",
                protection.unwrap_or("not protected: anyone can act as a node")
            ),
            open: protection.is_none() && !is_loopback(endpoint),
        }
    }
}

/// Describes a grant, such as `read, write on objects arm-* of robots`.
fn allowed(grant: &Grant) -> String {
    let permissions =
        Vec::from_iter(grant.allow.iter().map(|it| format!("{it:?}").to_lowercase())).join(", ");
    let collections = grant.collections.join(", ").replace(ALL, "all collections");
    match grant.objects.as_slice() {
        [] => format!("{permissions} on {collections}"),
        prefixes => format!("{permissions} on objects {}* of {collections}", prefixes.join("*, ")),
    }
}

/// zenoh requires no login if its list of users is empty. If the list is unreadable, the node does not start.
fn requires_login(settings: &ZenohSettings) -> bool {
    let file = settings.get(DICTIONARY).and_then(Value::as_str);
    file.is_some_and(|file| !std::fs::read_to_string(file).is_ok_and(|users| users.trim().is_empty()))
}

fn denies_anything(settings: &ZenohSettings) -> bool {
    let rules = settings.get("access_control/rules").and_then(Value::as_array);
    settings.flag("access_control/enabled") == Some(true)
        && (settings.get("access_control/default_permission").is_none_or(|default| default == "deny")
            || rules.into_iter().flatten().any(|rule| rule["permission"] == "deny"))
}

/// The options of an endpoint may hold a private key.
fn locator(endpoint: &str) -> &str {
    endpoint.split(['?', '#']).next().unwrap_or_default()
}

fn reach(is_local: bool) -> &'static str {
    if is_local { "this machine only" } else { "the network" }
}

fn encryption(is_encrypted: bool) -> &'static str {
    if is_encrypted { "encrypted" } else { "not encrypted" }
}
