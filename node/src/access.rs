//! Access control of the clients' port. zenoh does it, with its login and its rules; this makes them of the section `access`
//! of the configuration.
//!
//! zenoh asks only those for their name who connect, never those to whom it connects itself, and its rules deny everything to
//! who has no name. So a node with access control has two sessions for clients: one to which clients and the other nodes
//! connect, with the rules, and one with which the node logs in at the others ([`GuardedSession`]).

mod aliases;
mod dictionary;
mod keys;
mod roles;
mod rules;
mod session;
mod verdict;

use anyhow::Context;
use odgm_shard::protocol::Keys;
use odgm_transport::Session;
use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::node_identity::NodeIdentity;
use odgm_transport::options::SessionOptions;
use odgm_transport::relay::Aliases;
use odgm_transport::secrets::Secrets;
use odgm_transport::session::Declaration;
use serde_json::{Value, json};
use uuid::Uuid;

use self::aliases::Classes;
use self::dictionary::{Dictionary, Login};
pub(crate) use self::session::GuardedSession;
pub(crate) use self::verdict::{Verdict, judge};
use crate::config::secret::read_password;
use crate::config::{AccessOptions, NodeConfig};

/// What a node with access control knows when it opens its sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Access {
    options: AccessOptions,
    /// Of the nodes. The first is the own one.
    identities: Vec<NodeIdentity>,
    logins: Vec<Login>,
}

/// What must exist while a session with access control is open.
#[derive(Debug)]
pub(crate) struct Guard {
    /// zenoh reads it for as long as the session is open.
    _dictionary: Dictionary,
    aliases: Aliases,
}

impl Guard {
    pub(crate) fn aliases(&self) -> Aliases {
        self.aliases.clone()
    }
}

impl Access {
    /// Reads the passwords; `None` without the section. `secrets` are those of the cluster, the own one first.
    ///
    /// # Errors
    /// When a file can't be read, or holds no password.
    pub(crate) fn read(config: &NodeConfig, secrets: &Secrets) -> anyhow::Result<Option<Self>> {
        let Some(options) = config.access.clone() else { return Ok(None) };
        let mut identities: Vec<_> = secrets.all().map(NodeIdentity::derive).collect();
        if identities.is_empty() {
            // A node that is alone lets no other one in.
            let secret = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()].concat();
            identities.push(NodeIdentity::derive(&secret));
        }
        match Access::of(options, identities) {
            (access, unreadable) if unreadable.is_empty() => Ok(Some(access)),
            (_, unreadable) => anyhow::bail!(unreadable.join("; ")),
        }
    }

    pub(crate) fn options(&self) -> &AccessOptions {
        &self.options
    }

    pub(crate) fn identities(&self) -> &[NodeIdentity] {
        &self.identities
    }

    /// The same for another section `access`, or other passwords in the files. A user whose password cannot be read is left
    /// out, and the reason is returned.
    pub(crate) fn changed(&self, options: AccessOptions) -> (Self, Vec<String>) {
        Access::of(options, self.identities.clone())
    }

    fn of(mut options: AccessOptions, identities: Vec<NodeIdentity>) -> (Self, Vec<String>) {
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
        if !options.certificates.is_empty() {
            logins.push((CERTIFICATE_USER.to_owned(), CERTIFICATE_USER.to_owned().into()));
        }
        (Access { options, identities, logins }, unreadable)
    }

    /// The options of the session between the nodes, so that nobody else can connect to it.
    pub(crate) fn between_nodes(&self, options: SessionOptions) -> odgm_transport::Result<SessionOptions> {
        options.between(&self.identities)
    }

    /// Makes a session that clients and other nodes connect to ask for a login, and follow the rules. It connects to nobody.
    pub(crate) fn guard(&self, options: &mut SessionOptions, config: &NodeConfig) -> anyhow::Result<Guard> {
        let classes = Classes::of(&self.options);
        let with_aliases = |(name, password): &Login| {
            let password = password.clone();
            classes.names_of(name).into_iter().map(move |name| (name, password.clone()))
        };
        let logins: Vec<Login> = self.logins.iter().flat_map(with_aliases).collect();
        let dictionary = Dictionary::new(&logins).context("the list of users")?;
        let nodes: Vec<&str> = self.identities.iter().map(NodeIdentity::user).collect();
        options.connect.clear();
        options.is_dialed = !config.zenoh.connect.is_empty();
        options.set("scouting/gossip/autoconnect", connect_to_nobody());
        options.set("transport/auth/usrpwd", json!({"dictionary_file": dictionary.path()}));
        options.set(
            "access_control",
            rules::access_control(&config.cluster.root, &self.options, &nodes, &classes),
        );
        Ok(Guard { _dictionary: dictionary, aliases: classes.aliases(&self.options) })
    }

    /// Tells the clients of a session their roles, until the declaration is dropped.
    pub(crate) fn serve_roles(
        &self,
        session: &dyn Session,
        config: &NodeConfig,
    ) -> anyhow::Result<Box<dyn Declaration>> {
        Ok(roles::serve(session, &Keys::new(&config.cluster.root)?, &self.options)?)
    }
}

/// A session that was not dialed as configured would have no name, and no rights.
fn connect_to_nobody() -> Value {
    json!({"router": [], "peer": []})
}
