//! `odgm access`: shows what the access rules of a configuration, or of a running node, allow.

use odgm_node_daemon::clients::access::{Verdict, judge};
use odgm_shard_client::GridClient;
use serde_json::{Map, Value, json};

use super::arguments::{AccessTest, Common};
use super::configuration;
use crate::output::{self, Failure, Format};

/// Prints whether a user may perform an operation, and by which rule. The exit code also reflects the result.
pub(super) fn test(test: &AccessTest, format: Format) -> Result<u8, Failure> {
    let config =
        configuration::load(&test.layers).map_err(|errors| Failure::Refused(errors.to_string()))?.config;
    if config.access.is_none() {
        return Err(Failure::Refused(
            "this configuration has no access section: anyone who can reach the port has full access"
                .to_owned(),
        ));
    }
    let objects = (test.what.collection.as_str(), test.what.pattern.as_deref());
    let (key, verdict) = judge(&config, &test.who, objects, test.op).map_err(Failure::Usage)?;
    let user = &test.who;
    let (allowed, said) = match verdict {
        Verdict::Allowed { role, grant, keys } => {
            (true, format!("allowed: {key}, by grant {grant} of role {role}, which is for {keys}"))
        }
        Verdict::Denied { roles } => {
            (false, format!("denied: {key}, no grant of {} includes it", roles.join(", ")))
        }
        Verdict::Unknown => (false, format!("denied: no user, certificate or endpoint is named {user}")),
    };
    let shown = json!({"allowed": allowed, "message": said});
    output::line(format.select(said, &shown))?;
    Ok(if allowed { output::DONE } else { output::REFUSED })
}

/// Shows the login, and the roles that the node gives it.
pub(super) async fn whoami(client: &GridClient, common: &Common) -> Result<(), Failure> {
    let has_login = client.session().has_login();
    let roles = match client.roles().await {
        None if has_login => {
            let root = &common.root;
            return Err(Failure::Refused(format!(
                "the login was accepted, but the node reports no roles: it runs an earlier version, or its root is not {root}"
            )));
        }
        roles => roles.unwrap_or_default(),
    };
    // A listener with fixed roles has access control without a login.
    let is_controlled = has_login || !roles.is_empty();
    if common.output == Format::Json {
        let roles: Map<String, Value> =
            roles.into_iter().map(|(name, role)| (name, role.grants.into())).collect();
        let shown = json!({"access_control": is_controlled, "user": common.user, "certificate": common.cert, "roles": roles});
        return Ok(output::line(shown.to_string())?);
    }
    if !is_controlled {
        return Ok(output::line("no login: the node has no access control, so everything is allowed")?);
    }
    common.user.iter().try_for_each(|user| output::line(format!("user: {user}")))?;
    common.cert.iter().try_for_each(|file| output::line(format!("certificate: {}", file.display())))?;
    let list = |items: &Value| match items.as_array().filter(|items| !items.is_empty()) {
        Some(items) => Vec::from_iter(items.iter().filter_map(Value::as_str)).join(" "),
        None => "*".to_owned(),
    };
    let grants = roles.iter().flat_map(|(name, role)| role.grants.iter().map(move |grant| (name, grant)));
    let row = |(name, grant): (&String, &Value)| {
        vec![name.clone(), list(&grant["allow"]), list(&grant["collections"]), list(&grant["objects"])]
    };
    Ok(output::table(&["ROLE", "ALLOW", "COLLECTIONS", "OBJECTS"], grants.map(row).collect(), "no roles")?)
}
