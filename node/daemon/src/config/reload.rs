//! Reloads the `access` section on a running node. This also works for a configuration with errors, so that a
//! mistake in one place does not delay a revocation in another. Invalid users, certificates and grants are
//! omitted.

use std::collections::BTreeMap;

use figment::value::{Dict, Value};
use serde::de::DeserializeOwned;

use super::{AccessSection, Configuration, document};

/// The usable part of the `access` section, and the configuration errors.
#[derive(Debug, Clone)]
pub struct ReloadedAccess {
    section: Section,
    errors: Vec<String>,
}

#[derive(Debug, Clone)]
enum Section {
    /// The section of a valid configuration.
    Valid(Option<AccessSection>),
    /// The section of an invalid configuration, as written.
    Unchecked(Dict),
    Unreadable,
}

impl ReloadedAccess {
    /// Takes the `access` section of a valid configuration.
    pub fn valid(config: Configuration) -> Self {
        ReloadedAccess { section: Section::Valid(config.access_section()), errors: Vec::new() }
    }

    /// `section` is the value of `access`, if it could be read.
    pub(crate) fn invalid(section: Option<Value>, errors: Vec<String>) -> Self {
        let section = section.and_then(Value::into_dict).map_or(Section::Unreadable, Section::Unchecked);
        ReloadedAccess { section, errors }
    }

    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Whether the configuration has the section; `None` if unknown.
    pub(crate) fn is_enabled(&self) -> Option<bool> {
        match &self.section {
            Section::Valid(options) => Some(options.is_some()),
            Section::Unchecked(_) => Some(true),
            Section::Unreadable => None,
        }
    }

    /// Returns the options that replace `installed`.
    pub(crate) fn over(&self, installed: &AccessSection) -> AccessSection {
        match &self.section {
            Section::Valid(Some(options)) => options.clone(),
            Section::Valid(None) | Section::Unreadable => installed.clone(),
            Section::Unchecked(section) => salvage(section, installed),
        }
    }
}

fn salvage(section: &Dict, installed: &AccessSection) -> AccessSection {
    // If there is an unknown key, assume that a missing key is misspelled and keep its current value.
    let has_unknown_key = section
        .keys()
        .any(|key| !["users", "certificates", "roles", "listeners", "routers"].contains(&key.as_str()));
    let mut options = if has_unknown_key { installed.clone() } else { AccessSection::default() };
    if let Some(users) = section.get("users") {
        options.users = entries(users, read);
    }
    for (key, holders) in [
        ("certificates", &mut options.certificates),
        ("listeners", &mut options.listeners),
        ("routers", &mut options.routers),
    ] {
        if let Some(given) = section.get(key) {
            *holders = entries(given, read);
        }
    }
    if let Some(roles) = section.get("roles") {
        options.roles = entries(roles, |grants| Some(grants.as_array()?.iter().filter_map(read).collect()));
    }
    options.retain_valid();
    options
}

fn entries<T>(map: &Value, read: impl Fn(&Value) -> Option<T>) -> BTreeMap<String, T> {
    map.as_dict()
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.clone(), read(value)?)))
        .collect()
}

fn read<T: DeserializeOwned>(value: &Value) -> Option<T> {
    document::read(&mut value.clone()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "
        users: {alice: {password: password a, roles: [admin]}, bob: {password: password b, roles: [arms]}}
        roles: {arms: [{collections: [a], allow: [read]}, {collections: [b], allow: [write]}]}";

    /// Returns the users with their roles, and the number of grants of `arms`, after a reload with errors.
    fn after(section: &str) -> (String, usize) {
        let tree = Value::serialize(yaml_serde::from_str::<yaml_serde::Value>(section).unwrap()).unwrap();
        let options =
            ReloadedAccess::invalid(Some(tree), Vec::new()).over(&yaml_serde::from_str(BEFORE).unwrap());
        let users: Vec<_> =
            options.users.iter().map(|(name, user)| format!("{name}:{}", user.roles.join("+"))).collect();
        (users.join(" "), options.grants("arms").len())
    }

    #[test]
    fn an_error_in_one_entry_delays_no_revocation() {
        for (from, to, users, grants) in [
            ("bob: {password: password b", "carol: {password: short", "alice:admin", 2),
            ("bob: {password: password b", "carol: {pasword: password c", "alice:admin", 2),
            ("roles: [admin]", "roles: [reader, admn]", "alice:reader bob:arms", 2),
            ("allow: [write]", "allow: [wrte]", "alice:admin bob:arms", 1),
            ("collections: [b]", "collections: [B!]", "alice:admin bob:arms", 1),
            ("users:", "user:", "alice:admin bob:arms", 2),
        ] {
            assert_eq!(after(&BEFORE.replace(from, to)), (users.to_owned(), grants), "{to}");
        }
        assert_eq!(after("users:"), (String::new(), 0));
        assert_eq!(after("7"), ("alice:admin bob:arms".to_owned(), 2));
    }
}
