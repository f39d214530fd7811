//! Passes the roles of a certificate or an endpoint through the relay, behind which zenoh can see neither.
//!
//! Those with the same roles form a class, and each class has a random suffix. The relay appends it to the name of
//! a user who logs in with such a certificate, or itself logs in as `certificate` with the suffix. Each login is also
//! registered with zenoh under each suffix, with the same password. For a client without a user, each certificate has a
//! suffix of its own, so that the rules can tell robots apart.

use std::collections::{BTreeMap, BTreeSet};

use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::relay::{Admission, Aliases};
use uuid::Uuid;

use crate::config::AccessSection;

/// Returns the user behind a login, without the suffix, which is a secret. A login without a password has no user.
pub(crate) fn user_of(login: &str) -> Option<&str> {
    let parts = login.rsplit_once('+').filter(|(_, suffix)| Uuid::try_parse(suffix).is_ok());
    Some(parts.map_or(login, |(user, _)| user)).filter(|user| *user != CERTIFICATE_USER)
}

/// The suffixes.
#[derive(Debug, Default)]
pub(super) struct Classes<'a> {
    /// By a distinct set of roles.
    shared: BTreeMap<BTreeSet<&'a String>, String>,
    /// By the common name of a certificate.
    holders: Aliases,
}

impl<'a> Classes<'a> {
    pub(super) fn of(options: &'a AccessSection) -> Self {
        let suffix = || format!("+{}", Uuid::new_v4().simple());
        Classes {
            shared: options.passwordless().map(|(_, roles)| (roles.iter().collect(), suffix())).collect(),
            holders: options.certificates.keys().map(|name| (name.clone(), suffix())).collect(),
        }
    }

    /// Iterates over the roles and the suffix of each class.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&BTreeSet<&'a String>, &String)> {
        self.shared.iter()
    }

    /// Returns all names under which a login is registered with zenoh: its own, and one per suffix.
    pub(super) fn names_of(&self, login: &str) -> Vec<String> {
        let holders = self.holders.values().filter(|_| login == CERTIFICATE_USER);
        let suffixes = self.shared.values().chain(holders);
        std::iter::once(login.to_owned()).chain(suffixes.map(|suffix| format!("{login}{suffix}"))).collect()
    }

    /// Returns the login of a client that has only this certificate.
    pub(super) fn holder_of(&self, certificate: &str) -> Option<String> {
        self.holders.get(certificate).map(|suffix| format!("{CERTIFICATE_USER}{suffix}"))
    }

    /// Returns the suffix for each certificate name and endpoint, for use by the relay.
    pub(super) fn admission(&self, options: &'a AccessSection) -> Admission {
        let alias = |(name, roles): (&String, &'a Vec<String>)| {
            Some((name.clone(), self.shared.get(&roles.iter().collect())?.clone()))
        };
        let mut admission = Admission::default();
        admission.certificates = options.certificates.iter().filter_map(alias).collect();
        admission.holders.clone_from(&self.holders);
        admission.listeners = options.listeners.iter().filter_map(alias).collect();
        admission.routers = options.routers.iter().filter_map(alias).collect();
        admission
    }
}
