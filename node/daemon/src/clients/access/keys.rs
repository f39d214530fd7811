//! The keys that a grant covers, grouped by zenoh operation.
//!
//! A rule applies to a message only if it includes the message's entire key: a client that may read `users`
//! may query `odgm/users/**`, but not `odgm/**`. No wildcard matches a chunk that starts with `@`, so each
//! plane needs its own keys.

use odgm_node_mirror::board::NOTICE;
use odgm_shard_protocol::protocol::commit::WITH_COMMIT;
use odgm_shard_protocol::protocol::event_packs;
use odgm_shard_protocol::protocol::transfer::KEY_ONLY;

use super::captured::CapturedKeys;
use crate::config::access::ALL;
use crate::config::{Grant, Permission};

/// Key expressions of a grant.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Keys {
    /// Keys that may be queried.
    pub(super) asked: Vec<String>,
    /// Keys that allow plain puts and deletes.
    pub(super) put: Vec<String>,
    /// Keys that may be subscribed to.
    pub(super) watched: Vec<String>,
    /// Keys whose liveliness tokens are visible.
    pub(super) seen: Vec<String>,
    /// Keys for which a client may learn of the nodes' queryables and subscribers. A declared querier or
    /// publisher sends nothing until it does. Nodes declare entire partitions, even if the grant covers only
    /// part of them.
    pub(super) served: Vec<String>,
    /// Keys on which an advanced publisher may declare its token and its cache, and send heartbeats.
    pub(super) advertised: Vec<String>,
    /// Keys on which such a publisher receives history queries, and learns who waits for its token and heartbeats.
    pub(super) recalled: Vec<String>,
    /// Keys with which it may reply. It receives no other queries.
    pub(super) replied: Vec<String>,
    /// The keys of reports, which a user may also query under its own login.
    pub(super) reported: Vec<String>,
}

impl Keys {
    pub(super) fn of(root: &str, captured: &CapturedKeys, grant: &Grant) -> Self {
        let mut keys = Keys::default();
        for collection in &grant.collections {
            keys.add(root, collection, grant);
            keys.add_captured(captured, collection, grant);
        }
        keys
    }

    fn add_captured(&mut self, captured: &CapturedKeys, collection: &str, grant: &Grant) {
        let own = captured.keys(collection, &grant.objects);
        let whole = captured.keys(collection, &[]);
        for permission in &grant.allow {
            match permission {
                Permission::Read => {
                    self.asked.extend(own.iter().cloned().chain(histories(&own)));
                    self.seen.extend(publishers(&own));
                    self.served.extend(histories(&whole));
                }
                Permission::Write => {
                    self.put.extend_from_slice(&own);
                    self.advertised.extend(publishers(&own));
                    self.recalled.extend(histories(&whole));
                    self.replied.extend_from_slice(&own);
                }
                Permission::Events => {
                    self.watched.extend(own.iter().cloned().chain(publishers(&own)));
                    self.seen.extend(publishers(&own));
                }
                Permission::Admin => continue,
            }
            self.served.extend_from_slice(&whole);
        }
    }

    fn add(&mut self, root: &str, collection: &str, grant: &Grant) {
        let plane = |chunk: &str| format!("{root}/{chunk}");
        // An entire collection, or all collections.
        let whole = |head: &str| match collection {
            ALL => format!("{head}/**"),
            name => format!("{head}/{name}/**"),
        };
        let objects = |head: &str| -> Vec<String> {
            let prefixed = |prefix: &String| format!("{head}/{collection}/*/{prefix}$*/**");
            if grant.objects.is_empty() {
                vec![whole(head)]
            } else {
                grant.objects.iter().map(prefixed).collect()
            }
        };
        for permission in &grant.allow {
            match permission {
                Permission::Read => {
                    for head in [root, &plane("@near")] {
                        self.asked.extend(objects(head));
                        self.served.push(whole(head));
                    }
                }
                Permission::Write => {
                    self.asked.extend(objects(&plane("@cmd")));
                    self.put.extend(objects(root));
                    self.served.extend([whole(&plane("@cmd")), whole(root)]);
                }
                Permission::Events => {
                    let events = objects(&plane("@ev"));
                    // The keys on which zenoh-ext's advanced subscribers query history and discover
                    // publishers.
                    let history: Vec<_> = events.iter().map(|key| format!("{key}/@adv/**")).collect();
                    self.asked.extend(events.iter().chain(&history).cloned());
                    self.watched.extend(
                        events
                            .iter()
                            .flat_map(|key| [KEY_ONLY, WITH_COMMIT].map(|form| format!("{key}{form}"))),
                    );
                    let packs =
                        grant.objects.is_empty().then(|| whole(&plane("@ev")) + event_packs::CHUNK + "*");
                    self.watched.extend(packs);
                    self.watched.extend(events.into_iter().chain(history.iter().cloned()));
                    self.seen.extend(history);
                    self.served.extend([whole(&plane("@ev")), format!("{}/@adv/**", whole(&plane("@ev")))]);
                }
                Permission::Admin if collection == ALL => self.asked.push(plane("@admin/**")),
                Permission::Admin => {
                    self.asked.push(plane(&format!("@admin/collections/{collection}")));
                    self.asked.push(plane(&format!("@admin/shards/{collection}/**")));
                }
            }
        }
        let prefixes = |head: &str| {
            let prefixed =
                grant.objects.iter().map(|prefix| format!("{root}/{head}/{collection}/{prefix}$*"));
            Vec::from_iter(prefixed.chain(grant.objects.is_empty().then(|| whole(&plane(head)))))
        };
        // Whoever can sync or mirror objects may report that, and may ask whether they are synced.
        if grant.allow.iter().any(|permission| matches!(permission, Permission::Read | Permission::Write)) {
            self.asked.extend(prefixes("@fleet").into_iter().chain(prefixes("@sync")));
            self.reported.extend(prefixes("@fleet"));
            self.served.extend([plane("@fleet/**"), plane("@fleet/**/@as/*"), plane("@sync/**")]);
        }
        if grant.allow.contains(&Permission::Write) {
            self.asked.extend(prefixes("@sync").into_iter().map(|key| key + NOTICE));
            self.served.push(plane("@sync/**") + NOTICE);
        }
        // Any permission on a collection also allows reading its partitioning and seeing which nodes and
        // shards are live.
        self.served.extend([plane("@meta/*"), plane("@admin/**")]);
        if collection == ALL {
            self.asked.push(plane("@meta/**"));
            self.seen.push(plane("@live/**"));
        } else {
            self.asked.push(plane(&format!("@meta/{collection}")));
            self.seen.extend([plane("@live/node/*"), plane(&format!("@live/shard/{collection}/**"))]);
        }
    }
}

/// Returns the keys on which advanced subscribers query the history of captured keys.
fn histories(keys: &[String]) -> impl Iterator<Item = String> {
    keys.iter().map(|keys| format!("{keys}/@adv/**"))
}

/// Returns the keys of the tokens, caches and heartbeats of the advanced publishers of captured keys.
fn publishers(keys: &[String]) -> impl Iterator<Item = String> {
    keys.iter().map(|keys| format!("{keys}/@adv/pub/**"))
}

/// Returns all keys that nodes and clients use.
pub(super) fn of_nodes(root: &str, captured: &CapturedKeys) -> Vec<String> {
    let planes = [
        "**",
        "@cmd/**",
        "@near/**",
        "@ev/**",
        "@ev/**/@adv/**",
        "@meta/**",
        "@live/**",
        "@admin/**",
        "@cluster/**",
        "@fleet/**",
        "@fleet/**/@as/*",
        "@ev/**/@key",
        "@ev/**/@commit",
        "@ev/**/@pack/*",
        "@sync/**",
        "@sync/**/@notice",
    ];
    planes
        .iter()
        .map(|keys| format!("{root}/{keys}"))
        .chain(captured.keys(ALL, &[]))
        .chain(histories(&captured.keys(ALL, &[])))
        .collect()
}

#[cfg(test)]
mod tests {
    use odgm_transport::keyexpr;

    use super::*;

    fn keys(collection: &str, objects: &[&str], allow: &[Permission]) -> Keys {
        let objects = objects.iter().map(|prefix| (*prefix).to_owned()).collect();
        Keys::of(
            "odgm",
            &CapturedKeys::default(),
            &Grant { collections: vec![collection.into()], objects, allow: allow.into() },
        )
    }

    fn includes(keys: &[String], key: &str) -> bool {
        keys.iter().any(|granted| keyexpr::new(granted).unwrap().includes(keyexpr::new(key).unwrap()))
    }

    #[test]
    fn nodes_pass_on_everything_that_a_client_may_watch() {
        let of_nodes = of_nodes("odgm", &CapturedKeys::default());
        for key in keys("users", &[], &[Permission::Events]).watched {
            assert!(includes(&of_nodes, &key), "{key}");
        }
    }

    #[test]
    fn no_wildcard_grants_access_to_another_collection() {
        let keys = keys("users", &[], &[Permission::Read, Permission::Write, Permission::Events]);
        for own in [
            "users/3/alice",
            "users/*/alice",
            "users/**",
            "users/*/a$*",
            "@cmd/users/3",
            "@ev/users/**",
            "@meta/users",
        ] {
            assert!(includes(&keys.asked, &format!("odgm/{own}")), "{own}");
        }
        for other in [
            "**",
            "*/3/alice",
            "$*users/**",
            "user$*/**",
            "@ev/**",
            "@cmd/*/*/alice",
            "@meta/*",
            "@admin/cluster",
        ] {
            assert!(!includes(&keys.asked, &format!("odgm/{other}")), "{other}");
        }
        assert!(includes(&keys.seen, "odgm/@live/shard/users/*") && !includes(&keys.seen, "odgm/@live/**"));
    }

    #[test]
    fn prefix_covers_values_and_entries_but_not_transactions() {
        let keys = keys("robots", &["arm-"], &[Permission::Read, Permission::Write, Permission::Events]);
        for own in [
            "robots/*/arm-1",
            "robots/3/arm-1/speed",
            "robots/*/arm-$*/**",
            "@cmd/robots/*/arm-",
            "@ev/robots/*/arm-1/**",
        ] {
            assert!(includes(&keys.asked, &format!("odgm/{own}")), "{own}");
        }
        for other in [
            "robots/*/*",
            "robots/**",
            "robots/*/leg-1",
            "robots/*/ar$*",
            "@cmd/robots/3",
            "@cmd/robots/*",
            "@ev/robots/**",
        ] {
            assert!(!includes(&keys.asked, &format!("odgm/{other}")), "{other}");
        }
    }

    #[test]
    fn reading_or_writing_objects_allows_reports_about_only_those() {
        let paths = ["twins/r7:", "twins/r7:arm", "twins/r", "twins", "logs/r7:"];
        for (granted, allowed) in [
            (keys("twins", &[], &[Permission::Events, Permission::Admin]), 0),
            (keys("twins", &["r7:"], &[Permission::Read]), 2),
            (keys("twins", &[], &[Permission::Write]), 4),
            (keys(ALL, &[], &[Permission::Read]), 5),
        ] {
            for (index, path) in paths.iter().enumerate() {
                assert_eq!(
                    includes(&granted.asked, &format!("odgm/@fleet/{path}")),
                    index < allowed,
                    "{path}"
                );
            }
            assert!(!includes(&granted.asked, "odgm/@admin/fleet"));
        }
    }

    #[test]
    fn advanced_subscriber_may_query_the_history_of_keys_it_may_watch() {
        let keys = keys("users", &[], &[Permission::Events]);
        assert!(includes(&keys.asked, "odgm/@ev/users/**/@adv/**"));
        assert!(includes(&keys.seen, "odgm/@ev/users/**/@adv/pub/**"));
        assert!(!includes(&keys.asked, "odgm/@ev/**/@adv/**"));
    }
}
