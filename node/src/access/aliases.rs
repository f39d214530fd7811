//! Carries the roles of a client certificate through the relay, behind which zenoh sees no certificate.
//!
//! Certificates with the same roles form a class, and each class has a random suffix. The relay appends it to the name of
//! the user who logs in with such a certificate. zenoh knows each login under each suffix too, with the same password.

use std::collections::{BTreeMap, BTreeSet};

use odgm_transport::relay::Aliases;
use uuid::Uuid;

use crate::config::AccessOptions;

/// The suffix of each set of roles that a certificate has.
#[derive(Debug, Default)]
pub(super) struct Classes<'a>(BTreeMap<BTreeSet<&'a String>, String>);

impl<'a> Classes<'a> {
    pub(super) fn of(options: &'a AccessOptions) -> Self {
        let suffix = || format!("+{}", Uuid::new_v4().simple());
        Classes(options.certificates.values().map(|roles| (roles.iter().collect(), suffix())).collect())
    }

    /// The roles and the suffix of each class.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&BTreeSet<&'a String>, &String)> {
        self.0.iter()
    }

    /// All names under which zenoh knows a login: its own, and one for each class.
    pub(super) fn names_of(&self, login: &str) -> Vec<String> {
        std::iter::once(login.to_owned())
            .chain(self.0.values().map(|suffix| format!("{login}{suffix}")))
            .collect()
    }

    /// What the relay needs.
    pub(super) fn aliases(&self, options: &'a AccessOptions) -> Aliases {
        let suffix = |roles: &'a Vec<String>| self.0.get(&roles.iter().collect()).cloned();
        options.certificates.iter().filter_map(|(name, roles)| Some((name.clone(), suffix(roles)?))).collect()
    }
}
