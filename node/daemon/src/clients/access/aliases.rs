//! Passes the roles of a client certificate through the relay, behind which zenoh cannot see the certificate.
//!
//! Certificates with the same roles form a class, and each class has a random suffix. The relay appends it to
//! the name of a user who logs in with such a certificate. Each login is also registered with zenoh under
//! each suffix, with the same password.

use std::collections::{BTreeMap, BTreeSet};

use odgm_transport::relay::Aliases;
use uuid::Uuid;

use crate::config::AccessOptions;

/// The suffix for each distinct set of certificate roles.
#[derive(Debug, Default)]
pub(super) struct Classes<'a>(BTreeMap<BTreeSet<&'a String>, String>);

impl<'a> Classes<'a> {
    pub(super) fn of(options: &'a AccessOptions) -> Self {
        let suffix = || format!("+{}", Uuid::new_v4().simple());
        Classes(options.certificates.values().map(|roles| (roles.iter().collect(), suffix())).collect())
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

    /// Returns the suffix for each certificate name, for use by the relay.
    pub(super) fn aliases(&self, options: &'a AccessOptions) -> Aliases {
        let suffix = |roles: &'a Vec<String>| self.0.get(&roles.iter().collect()).cloned();
        options.certificates.iter().filter_map(|(name, roles)| Some((name.clone(), suffix(roles)?))).collect()
    }
}
