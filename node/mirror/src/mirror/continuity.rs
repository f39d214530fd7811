//! Decides whether a source continues the data that the target holds. Sends nothing and reads no clock.
//!
//! If it does not, the target may be the last copy of that data, and only `--overwrite` replaces it.

use odgm_shard_client::Identity;
use odgm_shard_protocol::model::CollectionRole;

use super::compare::Difference;
use super::record::Record;
use crate::problem::{Problem, Retry, Side};

/// Why the source does not continue the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Break {
    NotAMirror,
    /// The collection and the address of the earlier source.
    OtherSource(String, String),
    SourceReplaced,
    SourceDiverged,
    SourceLostKeys,
    TargetReplaced,
    TargetPromoted,
}

/// Compares both collections with the record of the last mirror.
pub(super) fn check(record: Option<&Record>, source: &Identity, target: &Identity) -> Result<(), Break> {
    let record = record.ok_or(Break::NotAMirror)?;
    check_target(record, target).and_then(|()| check_source(record, source))
}

/// Returns whether the mirror of a subset goes on although [`check`] has refused that, and deletes nothing of what it
/// finds. Robots have no operator who could confirm that a site has failed over or was restored.
pub(super) fn follows_failover(
    record: Option<&Record>,
    (source, target): (&Identity, &Identity),
    outlasts_source: bool,
) -> bool {
    let is_successor = target.role == CollectionRole::Promoted || !target.ancestors.is_empty();
    record.map_or(is_successor, |record| {
        let is_replaced = outlasts_source && record.source.collection == source.meta.collection;
        (is_successor || record.keeps_deleted || check_target(record, target).is_ok())
            && (is_replaced || check_source(record, source).is_ok())
    })
}

fn check_target(record: &Record, target: &Identity) -> Result<(), Break> {
    if !is_same_history(record.target_origin.as_deref(), &record.target_incarnation, target) {
        Err(Break::TargetReplaced)
    } else if record.target_promotions != target.promotions {
        Err(Break::TargetPromoted)
    } else {
        Ok(())
    }
}

/// Returns whether the promotion of a target has ended the mirror of a source.
pub(super) fn has_filled(record: Option<&Record>, source: &Identity, target: &Identity) -> bool {
    target
        .ancestors
        .first()
        .is_none_or(|parent| source.origin.as_ref().is_none_or(|origin| *origin == parent.origin))
        || record.is_some_and(|record| !record.is_client && record.source.cluster == source.cluster)
}

fn check_source(record: &Record, source: &Identity) -> Result<(), Break> {
    let earlier = &record.source;
    let is_other_cluster =
        earlier.cluster.as_ref().zip(source.cluster.as_ref()).is_some_and(|(was, is)| was != is);
    if is_other_cluster || earlier.collection != source.meta.collection {
        Err(Break::OtherSource(earlier.collection.clone(), earlier.address.clone()))
    } else if !is_same_history(earlier.origin.as_deref(), &earlier.incarnation, source) {
        Err(Break::SourceReplaced)
    } else if source.diverged {
        Err(Break::SourceDiverged)
    } else {
        Ok(())
    }
}

fn is_same_history(origin: Option<&str>, incarnation: &str, now: &Identity) -> bool {
    match (origin, now.origin.as_deref()) {
        (Some(was), Some(is)) => was == is,
        (_, is) => incarnation == now.meta.incarnation || Some(incarnation) == is,
    }
}

/// Judges a replica that has begun to serve a partition of the source, by its keys.
#[derive(Debug, Default)]
pub(super) struct NewReplica {
    /// Whether it is the only replica, which starts empty when its node is replaced.
    pub(super) is_alone: bool,
    lacks_keys: bool,
    shares_keys: bool,
}

impl NewReplica {
    /// Notes a key, and returns whether further keys can change the verdict.
    pub(super) fn note(&mut self, difference: Difference) -> bool {
        self.lacks_keys |= difference == Difference::Extra;
        self.shares_keys |= matches!(difference, Difference::None | Difference::Content);
        !(if self.is_alone { self.lacks_keys } else { self.shares_keys })
    }

    pub(super) fn check(&self) -> Result<(), Break> {
        if self.lacks_keys && (self.is_alone || !self.shares_keys) {
            Err(Break::SourceLostKeys)
        } else {
            Ok(())
        }
    }
}

impl From<Break> for Problem {
    fn from(cause: Break) -> Problem {
        let cause = match &cause {
            Break::NotAMirror => "the collection has objects and is not a mirror",
            Break::OtherSource(collection, address) => &format!(
                "the objects are from another source (collection {collection} at {address}). A cluster that has lost its \
                 disks or was recovered is another source too"
            ),
            Break::SourceReplaced => {
                "the source was created again, was restored or has lost writes since the last mirror"
            }
            Break::SourceDiverged => {
                "the source runs on an earlier copy of its disk, or on a second machine with the same disk image"
            }
            Break::SourceLostKeys => "a partition of the source has a new replica that lacks mirrored keys",
            Break::TargetReplaced => {
                "the collection was created again, was restored or has lost writes since the last mirror"
            }
            Break::TargetPromoted => "the collection was promoted since the last mirror",
        };
        let message = format!(
            "stopped to keep data: {cause}. `odgm mirror --check` lists the \
             differences. Use --as for another name, or --overwrite to replace the objects. Without --keep-deleted, \
             that also deletes those that the source lacks"
        );
        Side::Target.problem(Retry::Never, &message)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn identity(name: &str, changes: &Value) -> Identity {
        let mut fields = json!({
            "collection": "c", "partitions": 1, "hash": "crc32", "replication": "raft", "shards": [],
            "incarnation": name, "origin": name, "cluster": name,
        });
        fields.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        from_value(fields).unwrap()
    }

    #[test]
    fn only_the_same_history_continues_a_record_of_this_version_or_of_0_2() {
        let old: Record = from_value(json!({
            "source": {"collection": "c", "incarnation": "s", "cluster": "s", "address": "here"},
            "target_incarnation": "t", "updated_unix_ms": 1, "lag_ms": 0, "changes_behind": 0,
            "positions": [{"next": 7, "incarnation": "s", "has_entries": false, "has_deadlines": false}],
        }))
        .unwrap();
        let mut new = Record { target_origin: Some("t".into()), ..old.clone() };
        new.source.origin = Some("s".into());
        let (same, repartitioned) = (json!({}), json!({"incarnation": "x"}));
        let (recreated, older) =
            (json!({"incarnation": "x", "origin": "x"}), json!({"origin": null, "cluster": null}));
        let other = Err(Break::OtherSource("c".into(), "here".into()));
        for (source, target, expected) in [
            (&same, &same, Ok(())),
            (&repartitioned, &repartitioned, Ok(())),
            (&older, &older, Ok(())),
            (&json!({"promotions": 1}), &same, Ok(())),
            (&recreated, &same, Err(Break::SourceReplaced)),
            (
                &json!({"incarnation": "x", "origin": null, "cluster": null}),
                &same,
                Err(Break::SourceReplaced),
            ),
            (&json!({"cluster": "x"}), &same, other.clone()),
            (&json!({"collection": "x"}), &same, other),
            (&json!({"diverged": true}), &same, Err(Break::SourceDiverged)),
            (&same, &recreated, Err(Break::TargetReplaced)),
            (&same, &json!({"promotions": 1}), Err(Break::TargetPromoted)),
        ] {
            for record in [&old, &new] {
                assert_eq!(
                    check(Some(record), &identity("s", source), &identity("t", target)),
                    expected,
                    "{source} {target}"
                );
            }
        }
        let restored = identity("s", &json!({"origin": "x"}));
        assert_eq!(check(Some(&new), &restored, &identity("t", &same)), Err(Break::SourceReplaced));
    }

    #[test]
    fn a_new_replica_may_lack_keys_only_if_it_has_peers_and_some_of_the_keys() {
        use Difference::{Content, Extra, Missing};
        for (is_alone, keys, is_accepted) in [
            (true, &[][..], true),
            (true, &[Content, Missing], true),
            (true, &[Content, Extra], false),
            (false, &[Extra, Content], true),
            (false, &[Missing, Extra], false),
        ] {
            let mut replica = NewReplica { is_alone, ..NewReplica::default() };
            let _ = keys.iter().all(|key| replica.note(*key));
            assert_eq!(replica.check().is_ok(), is_accepted, "{is_alone} {keys:?}");
        }
    }
}
