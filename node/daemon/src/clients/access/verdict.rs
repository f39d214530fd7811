//! Evaluates a request without a running node, using the same rules that zenoh is given.

use odgm_transport::KeyExpr;

use super::captured::CapturedKeys;
use super::rules::{self, Flow, Message};
use crate::config::{Configuration, Permission};

/// The result of an access check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Allowed by a grant of a role.
    Allowed {
        /// The name of the role.
        role: String,
        /// The position of the grant in the role, counted from 0.
        grant: usize,
        /// The keys that the grant covers.
        keys: String,
    },
    /// Not allowed by any role.
    Denied {
        /// The roles of the user.
        roles: Vec<String>,
    },
    /// No user, certificate or endpoint has this name.
    Unknown,
}

/// Checks whether `name`, a user, the common name of a certificate or an endpoint, has a permission on objects
/// of a collection. `objects` are the chunks after the partition; `None` means the entire collection or a
/// transaction.
///
/// # Errors
/// Fails if the chunks do not form a valid key.
pub fn judge(
    config: &Configuration,
    name: &str,
    (collection, objects): (&str, Option<&str>),
    wants: Permission,
) -> Result<(KeyExpr<'static>, Verdict), String> {
    let root = &config.cluster.root;
    let options = config.access_section().unwrap_or_default();
    let (plane, message) = match wants {
        Permission::Read => ("", Message::Query),
        Permission::Write => ("@cmd/", Message::Query),
        Permission::Events => ("@ev/", Message::DeclareSubscriber),
        Permission::Admin => ("@admin/collections/", Message::Query),
    };
    let rest = match (wants, objects) {
        (Permission::Admin, _) => String::new(),
        (Permission::Write, None) => "/*".to_owned(),
        (_, None) => "/**".to_owned(),
        (_, Some(objects)) => format!("/*/{objects}"),
    };
    let key = odgm_transport::canonize(format!("{root}/{plane}{collection}{rest}"))?;
    let user = options.users.get(name).map(|user| &user.roles);
    let other = options.passwordless().find(|(known, _)| *known == name).map(|(_, roles)| roles);
    if user.or(other).is_none() {
        return Ok((key, Verdict::Unknown));
    }
    let roles: Vec<String> = user.into_iter().chain(other).flatten().cloned().collect();
    for role in &roles {
        for (number, grant) in options.grants(role).iter().enumerate() {
            let rules = rules::of_grant(root, &CapturedKeys::default(), role, number, grant);
            if let Some(keys) = rules.iter().find_map(|rule| rule.allows(Flow::Ingress, message, &key)) {
                let verdict = Verdict::Allowed { role: role.clone(), grant: number, keys: keys.to_owned() };
                return Ok((key, verdict));
            }
        }
    }
    Ok((key, Verdict::Denied { roles }))
}
