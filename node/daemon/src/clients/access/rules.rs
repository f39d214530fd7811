//! Generates zenoh's access control rules from the roles.
//!
//! Anything not allowed is denied. A node applies the rules to each client connection, to both incoming
//! (ingress) and outgoing (egress) messages. A client therefore needs permission both to query a key and to
//! receive the replies on it.
//!
//! | message | from a client | to a client |
//! |---|---|---|
//! | query, reply | sends queries | receives replies |
//! | put, delete | sends plain writes | receives events |
//! | declare_subscriber | watches | learns who receives its puts |
//! | declare_queryable | never | learns who answers its queries |
//! | liveliness tokens | never its own | sees those of the nodes |
//!
//! The exception is a writer of captured keys, which may act as their advanced publisher under `KEY/@adv/pub`.

use std::collections::BTreeMap;

use odgm_shard_protocol::protocol::fleet::as_login;
use odgm_transport::login::{CERTIFICATE_USER, certificate_holder};
use serde::Serialize;
use serde_json::{Value, json};

use super::aliases::Classes;
use super::captured::CapturedKeys;
use super::keys::{self, Keys};
use crate::config::{AccessSection, Grant};

/// A message type, as named by zenoh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    Put,
    Delete,
    DeclareSubscriber,
    Query,
    DeclareQueryable,
    Reply,
    LivelinessToken,
    DeclareLivelinessSubscriber,
    LivelinessQuery,
}

/// The direction of a message, from the node's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Flow {
    /// From the client.
    Ingress,
    /// To the client.
    Egress,
}

/// A rule that allows messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Rule {
    id: String,
    permission: &'static str,
    flows: Vec<Flow>,
    messages: Vec<Message>,
    #[serde(rename = "key_exprs")]
    keys: Vec<String>,
}

impl Rule {
    /// Returns the key expression by which this rule allows a message on a key, if any.
    pub(super) fn allows(&self, flow: Flow, message: Message, key: &odgm_transport::keyexpr) -> Option<&str> {
        let includes = |granted: &&String| {
            odgm_transport::keyexpr::new(granted.as_str()).is_ok_and(|granted| granted.includes(key))
        };
        let fits = self.flows.contains(&flow) && self.messages.contains(&message);
        self.keys.iter().filter(|_| fits).find(includes).map(String::as_str)
    }
}

/// Returns the rules for one grant of a role.
pub(super) fn of_grant(
    root: &str,
    captured: &CapturedKeys,
    role: &str,
    number: usize,
    grant: &Grant,
) -> Vec<Rule> {
    use Flow::{Egress, Ingress};
    use Message::{
        DeclareLivelinessSubscriber, DeclareQueryable, DeclareSubscriber, Delete, LivelinessQuery,
        LivelinessToken, Put, Query, Reply,
    };
    let Keys { asked, put, watched, seen, served, advertised, recalled, replied, .. } =
        Keys::of(root, captured, grant);
    let parts = [
        (Ingress, vec![Query], asked.clone()),
        (Egress, vec![Reply], asked),
        (Ingress, vec![Put, Delete], put),
        (Ingress, vec![DeclareSubscriber], watched.clone()),
        (Egress, vec![Put, Delete], watched),
        (Ingress, vec![LivelinessQuery, DeclareLivelinessSubscriber], seen.clone()),
        (Egress, vec![LivelinessToken], seen),
        (Egress, vec![DeclareQueryable, DeclareSubscriber], served),
        (Ingress, vec![LivelinessToken, DeclareQueryable, Put], advertised),
        (Egress, vec![Query, DeclareSubscriber, DeclareLivelinessSubscriber, LivelinessQuery], recalled),
        (Ingress, vec![Reply], replied),
    ];
    let some = parts.into_iter().enumerate().filter(|(_, (.., keys))| !keys.is_empty());
    some.map(|(part, (flow, messages, keys))| Rule {
        id: format!("{role}/{number}/{part}"),
        permission: "allow",
        flows: vec![flow],
        messages,
        keys,
    })
    .collect()
}

/// Returns the rule that lets a user or the holder of a certificate, and nobody else, report robots under its login.
fn of_reports(
    root: &str,
    captured: &CapturedKeys,
    user: &str,
    grants: impl Iterator<Item = Grant>,
) -> Option<Rule> {
    let reported = grants.flat_map(|grant| Keys::of(root, captured, &grant).reported);
    let keys: Vec<String> = reported.map(|key| key + &as_login(user)).collect();
    (!keys.is_empty()).then(|| Rule {
        id: format!("@fleet/{user}"),
        permission: "allow",
        flows: vec![Flow::Ingress, Flow::Egress],
        messages: vec![Message::Query, Message::Reply],
        keys,
    })
}

/// Nodes may do everything under the root and on captured keys.
fn of_nodes(root: &str, captured: &CapturedKeys) -> Rule {
    use Message::{
        DeclareLivelinessSubscriber, DeclareQueryable, DeclareSubscriber, Delete, LivelinessQuery,
        LivelinessToken, Put, Query, Reply,
    };
    Rule {
        id: "nodes".to_owned(),
        permission: "allow",
        flows: vec![Flow::Ingress, Flow::Egress],
        messages: vec![
            Put,
            Delete,
            DeclareSubscriber,
            Query,
            DeclareQueryable,
            Reply,
            LivelinessToken,
            DeclareLivelinessSubscriber,
            LivelinessQuery,
        ],
        keys: keys::of_nodes(root, captured),
    }
}

/// Returns the rules that let the holders of a role see its description or, without a role, let every login
/// query its roles. See [`super::roles`].
fn of_access_plane(root: &str, role: Option<&str>) -> Vec<Rule> {
    let rule = |part: &str, flow, message, chunk: String| Rule {
        id: format!("@access/{part}"),
        permission: "allow",
        flows: vec![flow],
        messages: vec![message],
        keys: vec![format!("{root}/@access/{chunk}")],
    };
    match role {
        Some(role) => {
            vec![rule(&format!("role-{role}"), Flow::Egress, Message::Reply, format!("role-{role}"))]
        }
        None => vec![
            rule("query", Flow::Ingress, Message::Query, "*".to_owned()),
            rule("queryable", Flow::Egress, Message::DeclareQueryable, "*".to_owned()),
            rule("end", Flow::Egress, Message::Reply, "end".to_owned()),
        ],
    }
}

/// How the connections reach a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    AllRelayed,
    SomeDirect,
}

/// Returns zenoh's `access_control` configuration. `nodes` are the user names with which nodes log in.
pub(super) fn access_control(
    root: &str,
    captured: &CapturedKeys,
    options: &AccessSection,
    nodes: &[&str],
    classes: &Classes<'_>,
    links: Links,
) -> Value {
    let (mut rules, mut subjects, mut policies) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut allow = |subject: String, kind: &str, names: Vec<String>, own: Vec<Rule>| {
        subjects.push(json!({"id": subject, kind: names}));
        policies
            .push(json!({"rules": Vec::from_iter(own.iter().map(|rule| &rule.id)), "subjects": [subject]}));
        rules.extend(own.into_iter().map(|rule| (rule.id.clone(), rule)));
    };
    let of_roles = |roles: &mut dyn Iterator<Item = &String>| {
        let mut own = of_access_plane(root, None);
        for role in roles {
            own.extend(of_access_plane(root, Some(role)));
            let grants = options.grants(role).into_iter().enumerate();
            own.extend(grants.flat_map(|(number, grant)| of_grant(root, captured, role, number, &grant)));
        }
        own
    };
    let names = nodes.iter().flat_map(|node| classes.names_of(node)).collect();
    allow("nodes".to_owned(), "usernames", names, vec![of_nodes(root, captured)]);
    for (name, user) in &options.users {
        let mut own = of_roles(&mut user.roles.iter());
        own.extend(of_reports(root, captured, name, user.roles.iter().flat_map(|role| options.grants(role))));
        allow(format!("user {name}"), "usernames", classes.names_of(name), own);
    }
    let anonymous = vec![CERTIFICATE_USER.to_owned()];
    allow("no user".to_owned(), "usernames", anonymous, of_access_plane(root, None));
    // Behind the relay, a certificate or an endpoint is identified by the suffix of the user name. On zenoh's own
    // links, zenoh sees the certificate directly.
    for (number, (roles, suffix)) in classes.iter().enumerate() {
        let logins = options.users.keys().map(String::as_str).chain([CERTIFICATE_USER]);
        let names = logins.map(|login| format!("{login}{suffix}")).collect();
        allow(format!("class {number}"), "usernames", names, of_roles(&mut roles.iter().copied()));
    }
    for (name, roles) in &options.certificates {
        let mut own = of_roles(&mut roles.iter());
        let grants = roles.iter().flat_map(|role| options.grants(role));
        own.extend(of_reports(root, captured, &certificate_holder(name), grants));
        // zenoh builds a tree of keys for each subject, so none is added without need.
        if links == Links::SomeDirect {
            allow(format!("certificate {name}"), "cert_common_names", vec![name.clone()], own.clone());
        }
        allow(format!("holder {name}"), "usernames", Vec::from_iter(classes.holder_of(name)), own);
    }
    json!({
        "enabled": true,
        "default_permission": "deny",
        "rules": Vec::from_iter(rules.values()),
        "subjects": subjects,
        "policies": policies,
    })
}

#[cfg(test)]
mod tests {
    use odgm_transport::options::SessionOptions;

    use super::*;
    use crate::config::{Grant, Permission, UserOptions};

    #[test]
    fn zenoh_accepts_the_rules_of_every_role() {
        let own = ["reader", "writer", "admin", "arms"].map(|role| {
            let user = UserOptions { roles: vec![role.into(), "reader".into()], ..UserOptions::default() };
            (role.to_owned(), user)
        });
        let arms = Grant {
            collections: vec!["robots".into(), "tools".into()],
            objects: vec!["arm-".into(), "ü".into()],
            allow: vec![Permission::Read, Permission::Write, Permission::Events],
        };
        let options = AccessSection {
            users: own.into(),
            certificates: [("gate.example".to_owned(), vec!["arms".to_owned()])].into(),
            roles: [("arms".to_owned(), vec![arms])].into(),
            ..AccessSection::default()
        };
        let mut session = SessionOptions::default();
        session.set(
            "access_control",
            access_control(
                "site/odgm",
                &CapturedKeys::default(),
                &options,
                &["odgm-node-1"],
                &Classes::of(&options),
                Links::SomeDirect,
            ),
        );
        assert_eq!(session.validate(), Ok(()));
    }
}
