//! Logins and their permissions outside of zenoh, decided by the same rules that zenoh is given.

use odgm_transport::keyexpr;
use sha2::{Digest, Sha256};

use super::captured::CapturedKeys;
use super::rules::{self, Flow, Message, Rule};
use crate::config::AccessSection;

/// A user whose password was verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) roles: Vec<String>,
    rules: Vec<Rule>,
}

impl User {
    /// Returns the user if the password is one of `logins`. The logins of nodes and of certificates are no users.
    pub(super) fn verify(
        root: &str,
        options: &AccessSection,
        logins: &[super::dictionary::Login],
        (name, password): (&str, &str),
    ) -> Option<User> {
        // Compare digests so that the timing does not reveal how much of the password is correct.
        let shown = Sha256::digest(password);
        logins.iter().find(|(known, secret)| known == name && Sha256::digest(secret.reveal()) == shown)?;
        let (roles, mut rules) = (options.users.get(name)?.roles.clone(), Vec::new());
        for role in &roles {
            for (number, grant) in options.grants(role).iter().enumerate() {
                rules.extend(rules::of_grant(root, &CapturedKeys::default(), role, number, grant));
            }
        }
        Some(User { name: name.to_owned(), roles, rules })
    }

    pub(crate) fn may_query(&self, key: &keyexpr) -> bool {
        self.may(Message::Query, key)
    }

    pub(crate) fn may_subscribe(&self, key: &keyexpr) -> bool {
        self.may(Message::DeclareSubscriber, key)
    }

    fn may(&self, message: Message, key: &keyexpr) -> bool {
        self.rules.iter().any(|rule| rule.allows(Flow::Ingress, message, key).is_some())
    }
}
