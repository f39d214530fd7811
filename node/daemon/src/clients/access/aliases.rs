//! Passes the roles of a certificate or an endpoint through the relay, behind which zenoh can see neither.
//!
//! Those with the same roles form a class, and each class has a random suffix. The relay appends it to the name of
//! a user who logs in with such a certificate, or itself logs in as `certificate` with the suffix. Each login is also
//! registered with zenoh under each suffix, with the same password.

use std::collections::{BTreeMap, BTreeSet};

use odgm_transport::login::CERTIFICATE_USER;
use odgm_transport::relay::Admission;
use uuid::Uuid;

use crate::config::AccessSection;

/// Returns the user behind a login, without the suffix, which is a secret. A login without a password has no user.
pub(crate) fn user_of(login: &str) -> Option<&str> {
    let parts = login.rsplit_once('+').filter(|(_, suffix)| Uuid::try_parse(suffix).is_ok());
    Some(parts.map_or(login, |(user, _)| user)).filter(|user| *user != CERTIFICATE_USER)
}

/// The suffix for each distinct set of roles.
#[derive(Debug, Default)]
pub(super) struct Classes<'a>(BTreeMap<BTreeSet<&'a String>, String>);

impl<'a> Classes<'a> {
    pub(super) fn of(options: &'a AccessSection) -> Self {
        let suffix = || format!("+{}", Uuid::new_v4().simple());
        Classes(options.passwordless().map(|(_, roles)| (roles.iter().collect(), suffix())).collect())
    }

    /// Iterates over the roles and the suffix of each class.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&BTreeSet<&'a String>, &String)> {
        self.0.iter()
    }

    /// Returns all names under which a login is registered with zenoh: its own, and one per class.
    pub(super) fn names_of(&self, login: &str) -> Vec<String> {
        std::iter::once(login.to_owned())
            .chain(self.0.values().map(|suffix| format!("{login}{suffix}")))
            .collect()
    }

    /// Returns the suffix for each certificate name and endpoint, for use by the relay.
    pub(super) fn admission(&self, options: &'a AccessSection) -> Admission {
        let alias = |(name, roles): (&String, &'a Vec<String>)| {
            Some((name.clone(), self.0.get(&roles.iter().collect())?.clone()))
        };
        let mut admission = Admission::default();
        admission.certificates = options.certificates.iter().filter_map(alias).collect();
        admission.listeners = options.listeners.iter().filter_map(alias).collect();
        admission.routers = options.routers.iter().filter_map(alias).collect();
        admission
    }
}
