//! The credentials that the client port reloads at runtime: users, roles, passwords and certificates.
//!
//! A reload applies every valid entry. An invalid entry grants nothing, so a mistake in one entry never
//! delays the revocation of another.

use std::collections::BTreeSet;

use odgm_transport::relay::ServerTls;

use crate::clients::access::Access;
use crate::config::{Configuration, ReloadedAccess, certificate_time};

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Credentials {
    pub(super) access: Option<Access>,
    pub(super) tls: ServerTls,
}

impl Credentials {
    /// Returns the collections on which a role has `admin` by name.
    pub(super) fn delegated_collections(&self) -> BTreeSet<String> {
        self.access.as_ref().map(|access| access.options().delegated_collections()).unwrap_or_default()
    }

    /// Returns the reloaded credentials and any problems with them. `config` is the startup configuration.
    /// Blocks on disk I/O.
    pub(super) fn reload(
        &self,
        loaded: ReloadedAccess,
        config: &Configuration,
    ) -> (Credentials, Vec<String>) {
        let mut problems = Vec::new();
        let is_switched = loaded.is_enabled().is_some_and(|is_enabled| is_enabled != self.access.is_some());
        if is_switched {
            problems.push(
                "enabling or disabling access control requires stopping all nodes and starting them again"
                    .into(),
            );
        }
        let access = self.access.as_ref().map(|access| {
            problems.extend_from_slice(loaded.errors());
            let (access, unreadable) = access.changed(loaded.over(access.options()));
            problems.extend(unreadable);
            access
        });
        let now = certificate_time();
        let listeners = access.iter().flat_map(|access| access.options().listeners.keys());
        let (tls, unusable) = self.tls.reload(&config.client_session_with(listeners), now);
        problems.extend(unusable.iter().map(|problem| format!("not installed: {problem}")));
        problems.extend(tls.validity_problem(now).map(|problem| problem.to_string()));
        (Credentials { access, tls }, problems)
    }
}
