//! `access`: who may do what on the clients' port. `crate::access` makes rules for zenoh of it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use odgm_shard::object::{CollectionName, ObjectId};
use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::node_identity::NODE_USER;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::error::Fault;
use super::secret::{Password, wrong_password};
use super::{NodeConfig, ZenohMode};

/// In a grant: all collections.
pub(crate) const ALL: &str = "*";
/// The roles that exist without being configured.
const BUILT_IN: [&str; 3] = ["reader", "writer", "admin"];

/// Who may connect to the clients' port, and what they may do there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessOptions {
    /// Those who log in with a password, by name.
    pub users: BTreeMap<String, UserOptions>,
    /// The roles of those whose TLS certificate has this common name. They log in as `certificate` with the password
    /// `certificate`, or as a user, whose roles they have too.
    pub certificates: BTreeMap<String, Vec<String>>,
    /// Roles beside `reader`, `writer` and `admin`, which are for all collections. A role may do what one of its grants allows.
    pub roles: BTreeMap<String, Vec<Grant>>,
}

/// Somebody who logs in with a password.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserOptions {
    /// The password, at least 8 bytes.
    pub password: Password,
    /// Or a file that holds it. A new one in the file counts without a restart.
    pub password_file: String,
    /// `reader`, `writer`, `admin`, or roles of your own.
    pub roles: Vec<String>,
}

/// What a role may do in some collections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Grant {
    /// The collections; `["*"]` is all.
    pub collections: Vec<String>,
    /// Only the objects whose ids begin with one of these; empty is all.
    pub objects: Vec<String>,
    /// What is allowed.
    pub allow: Vec<Permission>,
}

/// What can be allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    /// Get and list objects.
    Read,
    /// Commands, plain puts and deletes; transactions too, unless `objects` are given.
    Write,
    /// Watch and replay changes.
    Events,
    /// Create, change and delete the collections, and look after their partitions; with `["*"]` also the nodes.
    Admin,
}

/// Reads the section when it is there. One without content is refused: it must not leave the port open.
pub(super) fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<AccessOptions>, D::Error> {
    AccessOptions::deserialize(deserializer).map(Some)
}

impl AccessOptions {
    /// What a role may do; nothing when there is none of this name.
    pub(crate) fn grants(&self, role: &str) -> Vec<Grant> {
        use Permission::{Admin, Events, Read, Write};
        let everywhere = |allow: &[Permission]| {
            vec![Grant { collections: vec![ALL.into()], objects: Vec::new(), allow: allow.into() }]
        };
        match role {
            "reader" => everywhere(&[Read, Events]),
            "writer" => everywhere(&[Read, Write, Events]),
            "admin" => everywhere(&[Read, Write, Events, Admin]),
            own => self.roles.get(own).cloned().unwrap_or_default(),
        }
    }

    /// All values that are not allowed.
    pub(super) fn check(&self, config: &NodeConfig) -> Vec<Fault> {
        let mut faults = self.check_names();
        for (role, grants) in &self.roles {
            if grants.is_empty() {
                faults.push(fault(&["roles", role], "allowed is a list with at least one grant"));
            }
            for (n, grant) in grants.iter().enumerate() {
                if let Some((key, problem)) = grant.problem() {
                    let n = n.to_string();
                    let path = ["roles", role.as_str(), n.as_str()].into_iter().chain(key);
                    faults.push(fault(&path.collect::<Vec<_>>(), problem));
                }
            }
        }
        if self.users.is_empty() && self.certificates.is_empty() {
            faults.push(fault(
                &[],
                "allowed is at least one of users or certificates: else nobody can connect",
            ));
        }
        faults.extend(self.check_rest(config));
        faults
    }

    /// Leaves out each user, certificate, role and grant that [`AccessOptions::check`] objects to. An unknown role is taken
    /// from its holder, who keeps the others.
    pub(super) fn retain_valid(&mut self) {
        self.roles.retain(|name, grants| {
            grants.retain(|grant| grant.problem().is_none());
            is_name(name) && !BUILT_IN.contains(&name.as_str()) && !grants.is_empty()
        });
        let holders =
            self.users.values_mut().map(|user| &mut user.roles).chain(self.certificates.values_mut());
        for roles in holders {
            roles.retain(|role| BUILT_IN.contains(&role.as_str()) || self.roles.contains_key(role));
        }
        for fault in self.check_names() {
            match &fault.path[..] {
                [_, section, name, ..] if section == "users" => drop(self.users.remove(name)),
                [_, section, name, ..] if section == "certificates" => drop(self.certificates.remove(name)),
                _ => {}
            }
        }
    }

    fn check_names(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (name, user) in &self.users {
            let path = ["users", name.as_str()];
            if !is_name(name) || name.starts_with(NODE_USER) || name == CERTIFICATE_USER {
                let problem = format!(
                    "allowed as a name are 1 to 63 letters, digits, dots, underscores, hyphens and @, but not \
                     {CERTIFICATE_USER} and what begins with {NODE_USER}"
                );
                faults.push(fault(&path, problem));
            }
            match (user.password.reveal(), user.password_file.is_empty()) {
                ("", true) => faults.push(fault(&path, "must have a password or a password_file")),
                ("", false) => {}
                (_, false) => faults.push(fault(&path, "allowed is one of password and password_file")),
                (password, true) => {
                    let path = [path[0], path[1], "password"];
                    faults.extend(wrong_password(password).map(|problem| fault(&path, problem)));
                }
            }
            faults.extend(self.check_roles(&path, Some("roles"), &user.roles));
        }
        for (name, roles) in &self.certificates {
            if name.trim().is_empty() {
                faults.push(fault(
                    &["certificates", name],
                    "allowed as a name is the common name of a certificate",
                ));
            }
            faults.extend(self.check_roles(&["certificates", name], None, roles));
        }
        for role in self.roles.keys() {
            if !is_name(role) || BUILT_IN.contains(&role.as_str()) {
                let problem = "allowed as a name are 1 to 63 letters, digits, dots, underscores, hyphens and @, but not \
                               reader, writer and admin, which are there already";
                faults.push(fault(&["roles", role], problem));
            }
        }
        faults
    }

    fn check_roles(&self, owner: &[&str], key: Option<&str>, roles: &[String]) -> Vec<Fault> {
        let known = || BUILT_IN.into_iter().chain(self.roles.keys().map(String::as_str));
        let allowed = || known().collect::<Vec<_>>().join(", ");
        if roles.is_empty() {
            return vec![fault(owner, format!("must have at least one role, allowed are {}", allowed()))];
        }
        let unknown = roles.iter().enumerate().filter(|(_, role)| !known().any(|known| known == *role));
        unknown
            .map(|(n, _)| {
                let n = n.to_string();
                let path: Vec<&str> = owner.iter().copied().chain(key).chain([n.as_str()]).collect();
                fault(&path, format!("unknown role, allowed are {}", allowed()))
            })
            .collect()
    }

    /// What the rest of the configuration must be like for the rules to hold.
    fn check_rest(&self, config: &NodeConfig) -> Vec<Fault> {
        let mut faults = Vec::new();
        let mut add = |path: &[&str], problem: &str| {
            let path = path.iter().map(|step| (*step).to_owned()).collect();
            faults.push(Fault { path, problem: problem.to_owned() });
        };
        let zenoh = |path: &str| at(&config.zenoh.config, path).filter(|value| !value.is_null());
        let cluster = &config.cluster;
        if config.zenoh.mode != ZenohMode::Peer {
            add(&["zenoh", "mode"], "with access, allowed is peer: another mode takes what others pass on");
        }
        if zenoh("access_control").is_some() {
            add(&["zenoh", "config", "access_control"], "access makes it: allowed is one of the two");
        }
        if zenoh("transport/auth").is_some() {
            add(&["zenoh", "config", "transport", "auth"], "access makes it: allowed is one of the two");
        }
        for (n, endpoint) in config.zenoh.listen.iter().enumerate() {
            if host(endpoint).parse::<IpAddr>().is_ok_and(|ip| ip.is_multicast()) {
                add(
                    &["zenoh", "listen", &n.to_string()],
                    "with access, allowed are no groups: nobody logs in there",
                );
            }
        }
        let is_mutual = |value: &Value| *value == true || value == "true";
        let everywhere = zenoh("transport/link/tls/enable_mtls").is_some_and(is_mutual);
        let somewhere = config.zenoh.listen.iter().any(|endpoint| endpoint.contains("enable_mtls=true"));
        if !self.certificates.is_empty() && !everywhere && !somewhere {
            let problem =
                "nobody is asked for a certificate: allowed with zenoh.config.transport.link.tls.enable_mtls";
            add(&["access", "certificates"], problem);
        }
        let others =
            !config.zenoh.connect.is_empty() || !cluster.peers.is_empty() || cluster.expected_nodes > 1;
        if others && cluster.secret_file.is_empty() {
            let problem =
                "with access, nodes know each other by their secret: allowed is a file that all nodes have";
            add(&["cluster", "secret_file"], problem);
        }
        for (key, endpoints) in [("listen", &cluster.listen), ("peers", &cluster.peers)] {
            for (n, endpoint) in endpoints.iter().enumerate() {
                let n = n.to_string();
                if !endpoint.starts_with("tcp/") {
                    add(
                        &["cluster", key, &n],
                        "with access, allowed is tcp/host:port: the nodes put TLS on it",
                    );
                }
            }
        }
        faults
    }
}

impl Grant {
    /// The first thing that is wrong, with its key unless something is missing.
    fn problem(&self) -> Option<(Vec<&'static str>, String)> {
        if self.collections.is_empty() {
            return Some((vec![], "must name collections, or [\"*\"] for all".into()));
        }
        if self.allow.is_empty() {
            return Some((vec![], "must allow something: read, write, events, admin".into()));
        }
        let wrong = |name: &&String| *name != ALL && CollectionName::parse(name).is_err();
        if let Some(name) = self.collections.iter().find(wrong) {
            let problem =
                format!("{name:?} is no collection, allowed are [a-z0-9][a-z0-9_-]{{0,62}} and * for all");
            return Some((vec!["collections"], problem));
        }
        if self.collections.len() > 1 && self.collections.iter().any(|name| name == ALL) {
            return Some((vec!["collections"], "* is all collections: allowed is * alone".into()));
        }
        if let Some(error) = self.objects.iter().find_map(|prefix| ObjectId::parse(prefix).err()) {
            return Some((vec!["objects"], format!("allowed is how ids of objects begin: {error}")));
        }
        if !self.objects.is_empty() && self.allow.contains(&Permission::Admin) {
            return Some((vec!["allow"], "admin is for whole collections: allowed without objects".into()));
        }
        None
    }
}

fn fault(path: &[&str], problem: impl Into<String>) -> Fault {
    let path = ["access"].iter().chain(path).map(|step| (*step).to_owned()).collect();
    Fault { path, problem: problem.into() }
}

fn is_name(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'@');
    !name.is_empty() && name.len() <= 63 && name.bytes().all(plain)
}

fn at<'a>(config: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    let mut steps = path.split('/');
    let first = config.get(steps.next()?)?;
    steps.try_fold(first, |value, step| value.get(step))
}

/// The host of an endpoint.
pub(super) fn host(endpoint: &str) -> &str {
    let address = endpoint.split_once('/').map_or(endpoint, |(_, address)| address);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}
