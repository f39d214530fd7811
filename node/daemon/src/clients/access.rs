//! Access control for the client port. zenoh enforces it with its login and rules, which this module
//! generates from the `access` section of the configuration.
//!
//! zenoh authenticates only inbound connections, and its rules deny everything to an unauthenticated peer. The
//! gateway therefore dials the other nodes in such a way that both sides accept the connection.
//!
//! In peer mode, a node also has a second client session. With it, the node logs in to the nodes that its gateway
//! cannot dial, such as those of version 0.4. A router would relay between the two, and deliver a request twice.

mod aliases;
mod captured;
mod dictionary;
mod keys;
mod login;
mod roles;
mod rules;
mod verdict;

use anyhow::Context;
use odgm_shard_protocol::protocol::Keys;
use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::node_identity::NodeIdentity;
use odgm_transport::options::SessionOptions;
use odgm_transport::relay::Admission;
use odgm_transport::secrets::Secrets;
use odgm_transport::session::Declaration;
use odgm_transport::{Session, endpoint};
use serde_json::{Value, json};
use uuid::Uuid;

use self::aliases::Classes;
pub(crate) use self::aliases::user_of;
pub(crate) use self::captured::CapturedKeys;
use self::dictionary::{Dictionary, Login};
pub(crate) use self::login::User;
pub use self::verdict::{Verdict, judge};
use crate::config::secret::read_password;
use crate::config::{AccessSection, Configuration};

/// The access control settings and credentials that a node needs to open its sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    options: AccessSection,
    /// The node identities. The first is this node's own.
    identities: Vec<NodeIdentity>,
    logins: Vec<Login>,
}

/// Resources that must stay alive while a session with access control is open.
#[derive(Debug)]
pub(crate) struct Guard {
    /// zenoh reads this file for as long as the session is open.
    _dictionary: Dictionary,
    admission: Admission,
}

impl Guard {
    pub(crate) fn admission(&self) -> Admission {
        self.admission.clone()
    }
}

impl Access {
    /// Reads the passwords. Returns `None` if there is no `access` section. `secrets` are the cluster
    /// secrets, this node's own first.
    ///
    /// # Errors
    /// Fails if a file cannot be read or contains no password.
    pub(crate) fn read(config: &Configuration, secrets: &Secrets) -> anyhow::Result<Option<Self>> {
        let Some(options) = config.access_section() else { return Ok(None) };
        let mut identities: Vec<_> = secrets.all().map(NodeIdentity::derive).collect();
        if identities.is_empty() {
            // A standalone node uses a random secret, so that no other node can log in.
            let secret = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()].concat();
            identities.push(NodeIdentity::derive(&secret));
        }
        match Access::of(options, identities) {
            (access, unreadable) if unreadable.is_empty() => Ok(Some(access)),
            (_, unreadable) => anyhow::bail!(unreadable.join("; ")),
        }
    }

    pub(crate) fn options(&self) -> &AccessSection {
        &self.options
    }

    pub(crate) fn identities(&self) -> &[NodeIdentity] {
        &self.identities
    }

    /// Returns the user with this name and password.
    pub(crate) fn log_in(&self, root: &str, name: &str, password: &str) -> Option<User> {
        User::verify(root, &self.options, &self.logins, (name, password))
    }

    /// Returns a copy for a new `access` section or changed password files. A user whose password cannot be
    /// read is omitted, and the reason is returned.
    pub(crate) fn changed(&self, options: AccessSection) -> (Self, Vec<String>) {
        Access::of(options, self.identities.clone())
    }

    fn of(mut options: AccessSection, identities: Vec<NodeIdentity>) -> (Self, Vec<String>) {
        let mut logins: Vec<Login> = identities
            .iter()
            .map(|identity| (identity.user().to_owned(), identity.password().to_owned().into()))
            .collect();
        let mut unreadable = Vec::new();
        options.users.retain(|name, user| {
            let password = match user.password_file.as_str() {
                "" => Ok(user.password.clone()),
                file => read_password(name, file),
            };
            let added = password.map(|password| logins.push((name.clone(), password)));
            added.map_err(|error| unreadable.push(error)).is_ok()
        });
        if options.passwordless().next().is_some() {
            logins.push((CERTIFICATE_USER.to_owned(), CERTIFICATE_USER.to_owned().into()));
        }
        (Access { options, identities, logins }, unreadable)
    }

    /// Returns options for the session between the nodes that allow only nodes to connect.
    pub(crate) fn between_nodes(&self, options: SessionOptions) -> odgm_transport::Result<SessionOptions> {
        options.between(&self.identities)
    }

    /// Configures the session that accepts clients and other nodes to require a login and enforce the rules.
    /// That session makes no outbound connections.
    pub(crate) fn guard(
        &self,
        options: &mut SessionOptions,
        config: &Configuration,
        captured: &CapturedKeys,
    ) -> anyhow::Result<Guard> {
        let classes = Classes::of(&self.options);
        let with_aliases = |(name, password): &Login| {
            let password = password.clone();
            classes.names_of(name).into_iter().map(move |name| (name, password.clone()))
        };
        let mut logins: Vec<Login> = self.logins.iter().flat_map(with_aliases).collect();
        // Anyone knows this login, and only clients with certificates use it without a suffix.
        logins.retain(|(name, _)| name != CERTIFICATE_USER || !self.options.certificates.is_empty());
        let dictionary = Dictionary::new(&logins).context("failed to create the user list")?;
        let nodes: Vec<&str> = self.identities.iter().map(NodeIdentity::user).collect();
        options.connect.clear();
        options.is_dialed |= !config.zenoh.connect.is_empty();
        options.set("scouting/gossip/autoconnect", autoconnect_disabled());
        options.set("scouting/multicast/autoconnect", autoconnect_disabled());
        options.set("transport/auth/usrpwd", json!({"dictionary_file": dictionary.path()}));
        let links = match options.unrelayed_listeners(false).is_empty() {
            true => rules::Links::AllRelayed,
            false => rules::Links::SomeDirect,
        };
        options.set(
            "access_control",
            rules::access_control(&config.cluster.root, captured, &self.options, &nodes, &classes, links),
        );
        Ok(Guard { _dictionary: dictionary, admission: classes.admission(&self.options) })
    }

    /// Returns the options of the session that logs in at the other nodes to serve their clients, or `None`
    /// for a standalone node. That session must not listen, because it enforces no rules.
    pub(crate) fn dialer(&self, config: &Configuration) -> Option<SessionOptions> {
        let mut options = config.client_session();
        let own =
            self.identities.first().filter(|_| options.is_dialed || !config.zenoh.connect.is_empty())?;
        options.identities.clone_from(&self.identities);
        let listen = std::mem::take(&mut options.listen);
        options.connect.retain(|to| !endpoint::is_own(&listen, to));
        options.set("scouting/gossip/autoconnect", autoconnect_disabled());
        options.set("scouting/multicast/enabled", json!(false));
        options.set("transport/auth/usrpwd", json!({"user": own.user(), "password": own.password()}));
        Some(options)
    }

    /// Serves the roles to the clients of a session until the declaration is dropped.
    pub(crate) fn serve_roles(
        &self,
        session: &dyn Session,
        config: &Configuration,
        captured: &CapturedKeys,
    ) -> anyhow::Result<Box<dyn Declaration>> {
        Ok(roles::serve(session, &Keys::new(&config.cluster.root)?, captured, &self.options)?)
    }
}

/// Disables autoconnect. A connection that was not dialed as configured would be unauthenticated and have no
/// permissions.
fn autoconnect_disabled() -> Value {
    json!({"router": [], "peer": []})
}
