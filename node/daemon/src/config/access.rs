//! `access`: access control on the client port. `crate::clients::access` translates it into zenoh rules.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{CollectionName, ObjectId};
use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::node_identity::NODE_USER;
use serde::{Deserialize, Deserializer, Serialize};

use super::endpoints::{MUTUAL_TLS, is_multicast, is_mutual};
use super::error::Fault;
use super::fixed_roles::{FixedRoles, is_dialable, listener_problem, router_problem};
use super::secret::{Password, password_problem};
use super::{Configuration, ZenohMode};

/// Matches all collections in a grant.
pub(crate) const ALL: &str = "*";
/// The built-in roles.
const BUILT_IN: [&str; 3] = ["reader", "writer", "admin"];

/// The users and certificates that may connect to the client port, and their permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessOptions {
    /// Users who log in with a password, by name.
    pub users: BTreeMap<String, UserOptions>,
    /// Roles by the common name of a client's TLS certificate. Such a client needs no login. If it logs in
    /// as a user, it also has that user's roles.
    pub certificates: BTreeMap<String, Vec<String>>,
    /// Custom roles, in addition to `reader`, `writer` and `admin`, which cover all collections. A role
    /// permits whatever any of its grants allows.
    pub roles: BTreeMap<String, Vec<Grant>>,
}

/// The whole `access` section as it is written: [`AccessOptions`], which cannot gain a field, and [`FixedRoles`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct AccessSection {
    pub(crate) users: BTreeMap<String, UserOptions>,
    pub(crate) certificates: BTreeMap<String, Vec<String>>,
    pub(crate) roles: BTreeMap<String, Vec<Grant>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listeners: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) routers: BTreeMap<String, Vec<String>>,
}

/// A user who logs in with a password.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserOptions {
    /// The password, at least 8 bytes.
    pub password: Password,
    /// A file that contains the password, as an alternative. Changes to the file take effect without a
    /// restart.
    pub password_file: String,
    /// `reader`, `writer`, `admin`, or custom roles.
    pub roles: Vec<String>,
}

/// The permissions of a role on a set of collections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Grant {
    /// The collections; `["*"]` means all.
    pub collections: Vec<String>,
    /// Restricts the grant to objects whose ids begin with one of these prefixes; empty means all objects.
    pub objects: Vec<String>,
    /// The granted permissions.
    pub allow: Vec<Permission>,
}

/// A permission that can be granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "snake_case")]
pub enum Permission {
    /// Get and list objects.
    Read,
    /// Commands, plain puts and deletes, and also transactions unless `objects` is set.
    Write,
    /// Watch and replay changes.
    Events,
    /// Create, change and delete the collections and manage their partitions; with `["*"]`, also manage the
    /// nodes.
    Admin,
}

/// Deserializes the section if present. An empty section is rejected, because it must not leave the port
/// open.
pub(super) fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<AccessSection>, D::Error> {
    AccessSection::deserialize(deserializer).map(Some)
}

impl Configuration {
    pub(crate) fn set_access_section(&mut self, section: AccessSection) {
        let (access, fixed_roles) = section.into_parts();
        (self.access, self.fixed_roles) = (Some(access), fixed_roles);
    }

    pub(crate) fn access_section(&self) -> Option<AccessSection> {
        let AccessOptions { users, certificates, roles } = self.access.clone()?;
        let FixedRoles { listeners, routers } = self.fixed_roles.clone();
        Some(AccessSection { users, certificates, roles, listeners, routers })
    }
}

impl AccessSection {
    pub(super) fn into_parts(self) -> (AccessOptions, FixedRoles) {
        let AccessSection { users, certificates, roles, listeners, routers } = self;
        (AccessOptions { users, certificates, roles }, FixedRoles { listeners, routers })
    }

    /// Iterates over the certificates and endpoints, which have roles without a password.
    pub(crate) fn passwordless(&self) -> impl Iterator<Item = (&String, &Vec<String>)> {
        self.certificates.iter().chain(&self.listeners).chain(&self.routers)
    }

    /// Returns the grants of a role, or none if the role does not exist.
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

    /// Returns the collections on which a role has `admin` by name.
    pub(crate) fn delegated_collections(&self) -> BTreeSet<String> {
        let grants = self.roles.values().flatten().filter(|grant| grant.allow.contains(&Permission::Admin));
        grants.flat_map(|grant| &grant.collections).filter(|name| *name != ALL).cloned().collect()
    }

    /// Returns all invalid values.
    pub(super) fn check(&self, config: &Configuration) -> Vec<Fault> {
        let mut faults = self.check_names();
        for (role, grants) in &self.roles {
            if grants.is_empty() {
                faults.push(fault(&["roles", role], "must be a list with at least one grant"));
            }
            for (n, grant) in grants.iter().enumerate() {
                if let Some((key, problem)) = grant.problem() {
                    let n = n.to_string();
                    let path = ["roles", role.as_str(), n.as_str()].into_iter().chain(key);
                    faults.push(fault(&path.collect::<Vec<_>>(), problem));
                }
            }
        }
        if self.users.is_empty() && self.passwordless().next().is_none() {
            faults.push(fault(
                &[],
                "must define users, certificates, listeners or routers, otherwise no client can connect",
            ));
        }
        let conflicts = config.fixed_role_conflicts().into_iter();
        faults.extend(conflicts.map(|(section, endpoint, problem)| fault(&[section, endpoint], problem)));
        faults.extend(self.check_rest(config));
        faults
    }

    /// Removes each user, certificate, endpoint, role and grant that [`AccessSection::check`] rejects. An unknown role
    /// is removed from its holder, who keeps the other roles.
    pub(super) fn retain_valid(&mut self) {
        self.roles.retain(|name, grants| {
            grants.retain(|grant| grant.problem().is_none());
            is_name(name) && !BUILT_IN.contains(&name.as_str()) && !grants.is_empty()
        });
        let others = [&mut self.certificates, &mut self.listeners, &mut self.routers];
        let holders = self
            .users
            .values_mut()
            .map(|user| &mut user.roles)
            .chain(others.into_iter().flat_map(BTreeMap::values_mut));
        for roles in holders {
            roles.retain(|role| BUILT_IN.contains(&role.as_str()) || self.roles.contains_key(role));
        }
        for fault in self.check_names() {
            match &fault.path[..] {
                [_, section, name, ..] if section == "users" => drop(self.users.remove(name)),
                [_, section, name, ..] if section == "certificates" => drop(self.certificates.remove(name)),
                [_, section, name, ..] if section == "listeners" => drop(self.listeners.remove(name)),
                [_, section, name, ..] if section == "routers" => drop(self.routers.remove(name)),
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
                    "the name must consist of 1 to 63 letters, digits, dots, underscores, hyphens and @, \
                     and must not be {CERTIFICATE_USER} or begin with {NODE_USER}"
                );
                faults.push(fault(&path, problem));
            }
            match (user.password.reveal(), user.password_file.is_empty()) {
                ("", true) => faults.push(fault(&path, "must have a password or a password_file")),
                ("", false) => {}
                (_, false) => faults.push(fault(&path, "password and password_file are mutually exclusive")),
                (password, true) => {
                    let path = [path[0], path[1], "password"];
                    faults.extend(password_problem(password).map(|problem| fault(&path, problem)));
                }
            }
            faults.extend(self.check_roles(&path, Some("roles"), &user.roles));
        }
        for (name, roles) in &self.certificates {
            if name.trim().is_empty() {
                faults.push(fault(
                    &["certificates", name],
                    "the name must be the common name of a certificate",
                ));
            }
            faults.extend(self.check_roles(&["certificates", name], None, roles));
        }
        let listeners = self.listeners.iter().map(|entry| ("listeners", entry, listener_problem(entry.0)));
        let routers = self.routers.iter().map(|entry| ("routers", entry, router_problem(entry.0)));
        for (section, (endpoint, roles), problem) in listeners.chain(routers) {
            faults.extend(problem.map(|problem| fault(&[section, endpoint], problem)));
            faults.extend(self.check_roles(&[section, endpoint], None, roles));
        }
        for role in self.roles.keys() {
            if !is_name(role) || BUILT_IN.contains(&role.as_str()) {
                let problem = "the name must consist of 1 to 63 letters, digits, dots, underscores, hyphens and @, and \
                 must not be one of the built-in roles reader, writer and admin";
                faults.push(fault(&["roles", role], problem));
            }
        }
        faults
    }

    fn check_roles(&self, owner: &[&str], key: Option<&str>, roles: &[String]) -> Vec<Fault> {
        let known = || BUILT_IN.into_iter().chain(self.roles.keys().map(String::as_str));
        let allowed = || known().collect::<Vec<_>>().join(", ");
        if roles.is_empty() {
            return vec![fault(
                owner,
                format!("must have at least one role; available roles: {}", allowed()),
            )];
        }
        let unknown = roles.iter().enumerate().filter(|(_, role)| !known().any(|known| known == *role));
        unknown
            .map(|(n, _)| {
                let n = n.to_string();
                let path: Vec<&str> = owner.iter().copied().chain(key).chain([n.as_str()]).collect();
                fault(&path, format!("unknown role; available roles: {}", allowed()))
            })
            .collect()
    }

    /// Checks the requirements that access control places on the rest of the configuration.
    fn check_rest(&self, config: &Configuration) -> Vec<Fault> {
        let mut faults = Vec::new();
        let mut add = |path: &[&str], problem: &str| {
            let path = path.iter().map(|step| (*step).to_owned()).collect();
            faults.push(Fault { path, problem: problem.to_owned() });
        };
        let settings = config.zenoh_settings();
        let cluster = &config.cluster;
        if config.zenoh.mode == ZenohMode::Client {
            add(
                &["zenoh", "mode"],
                "must be peer or router when access is configured: a client cannot enforce roles",
            );
        }
        for (n, endpoint) in config.zenoh.connect.iter().enumerate() {
            if config.zenoh.mode == ZenohMode::Router && !is_dialable(endpoint) {
                add(
                    &["zenoh", "connect", &n.to_string()],
                    "must be tcp|tls|quic/host:port without options in router mode with access",
                );
            }
        }
        if settings.get("access_control").is_some() {
            add(
                &["zenoh", "config", "access_control"],
                "cannot be combined with access, which generates this setting",
            );
        }
        if settings.get("transport/auth").is_some() {
            add(
                &["zenoh", "config", "transport", "auth"],
                "cannot be combined with access, which generates this setting",
            );
        }
        for (n, endpoint) in config.zenoh.listen.iter().enumerate() {
            if is_multicast(endpoint) {
                add(
                    &["zenoh", "listen", &n.to_string()],
                    "must not be a multicast group when access is configured: multicast has no authentication",
                );
            }
        }
        let somewhere = config.zenoh.listen.iter().any(|endpoint| is_mutual(endpoint, &settings));
        let everywhere = settings.flag(MUTUAL_TLS) == Some(true);
        if !self.certificates.is_empty() && !everywhere && !somewhere {
            let problem = "requires zenoh.config.transport.link.tls.enable_mtls, otherwise no client certificate is requested";
            add(&["access", "certificates"], problem);
        }
        let others =
            !config.zenoh.connect.is_empty() || !cluster.peers.is_empty() || cluster.expected_nodes > 1;
        if others && cluster.secret_file.is_empty() {
            let problem = "must name a file that all nodes share when access is configured: the nodes authenticate \
                 each other with this secret. A router belongs in access.routers, not in zenoh.connect";
            add(&["cluster", "secret_file"], problem);
        }
        for (key, endpoints) in [("listen", &cluster.listen), ("peers", &cluster.peers)] {
            for (n, endpoint) in endpoints.iter().enumerate() {
                let n = n.to_string();
                if !endpoint.starts_with("tcp/") {
                    add(
                        &["cluster", key, &n],
                        "must be tcp/host:port when access is configured: the nodes add TLS themselves",
                    );
                }
            }
        }
        faults
    }
}

impl Grant {
    /// Returns the first problem, with its key unless the problem is a missing value.
    fn problem(&self) -> Option<(Vec<&'static str>, String)> {
        if self.collections.is_empty() {
            return Some((vec![], "must name collections, or [\"*\"] for all".into()));
        }
        if self.allow.is_empty() {
            return Some((vec![], "must allow at least one of: read, write, events, admin".into()));
        }
        let wrong = |name: &&String| *name != ALL && CollectionName::parse(name).is_err();
        if let Some(name) = self.collections.iter().find(wrong) {
            let problem = format!(
                "invalid collection name {name:?}: expected [a-z0-9][a-z0-9_-]{{0,62}}, or * for all"
            );
            return Some((vec!["collections"], problem));
        }
        if self.collections.len() > 1 && self.collections.iter().any(|name| name == ALL) {
            return Some((
                vec!["collections"],
                "* matches all collections and must be the only entry".into(),
            ));
        }
        if let Some(error) = self.objects.iter().find_map(|prefix| ObjectId::parse(prefix).err()) {
            return Some((vec!["objects"], format!("invalid object id prefix: {error}")));
        }
        if !self.objects.is_empty() && self.allow.contains(&Permission::Admin) {
            return Some((
                vec!["allow"],
                "admin applies to whole collections and cannot be combined with objects".into(),
            ));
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
