//! A capture: its keys, where they are [stored](Naming), and its settings.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::model::naming::{self, Naming};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partitioner};
use odgm_transport::{KeyExpr, intersects, keyexpr};

use super::spec::CaptureSpec;
use crate::ros::{Decoder, RosType};
use crate::state::Selection;

/// A valid capture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capture {
    naming: Naming,
    /// The TTL of stored samples.
    pub ttl: Option<Duration>,
    /// The minimum interval between stored puts of a key.
    pub every: Option<Duration>,
    /// The `partition_by` of the collection.
    pub partitioner: Partitioner,
    /// How long a series keeps each sample.
    pub series: Option<Duration>,
    pub(super) ros_type: Option<Arc<RosType>>,
    earlier_ros_types: Vec<Arc<RosType>>,
    /// The keys of the overlapping captures of the other kind, which answer some of the gets.
    shared: Vec<KeyExpr<'static>>,
}

impl Capture {
    /// Returns `None` if the key expression is invalid.
    pub fn new(spec: &CaptureSpec) -> Option<Self> {
        Some(Capture {
            naming: Naming::new(&spec.keys, spec.strips_prefix(), spec.object_chunks)?,
            ttl: spec.ttl.map(|ttl| ttl.duration()),
            every: spec.every.map(|every| every.duration()),
            partitioner: Partitioner::default(),
            series: spec.series.map(|series| series.duration()),
            ros_type: spec.ros_type.clone(),
            earlier_ros_types: spec.earlier_ros_types.clone(),
            shared: Vec::new(),
        })
    }

    /// Notes which of the cluster's captures overlap this one.
    #[must_use]
    pub fn among<'a>(self, all: impl IntoIterator<Item = &'a CaptureSpec>) -> Self {
        let others = all.into_iter().filter(|other| other.series.is_some() != self.series.is_some());
        let keys = others.filter_map(|other| KeyExpr::try_from(other.keys.clone()).ok());
        Capture { shared: keys.filter(|keys| intersects(keys, self.keys())).collect(), ..self }
    }

    /// Returns whether a capture of the other kind has all of these keys too.
    pub fn shares(&self, keys: &keyexpr) -> bool {
        let includes = |shared: &KeyExpr<'_>| {
            if keys.contains('*') { shared.includes(keys) } else { intersects(shared, keys) }
        };
        self.shared.iter().any(includes)
    }

    /// Returns the keys under which zenoh-ext's advanced publishers of the captured keys announce their caches.
    pub fn caches(&self) -> KeyExpr<'static> {
        KeyExpr::try_from(format!("{}/@adv/pub/**", self.keys())).expect("a key with further chunks is valid")
    }

    /// Returns whether a sample from this time would still be stored. Both times are NTP64.
    pub fn would_keep(&self, written: u64, now: u64) -> bool {
        let age = Duration::from_millis(crate::ntp::unix_ms(now.saturating_sub(written)));
        self.ttl.or(self.series).is_none_or(|kept| age < kept)
    }

    /// Returns the captured keys.
    pub fn keys(&self) -> &KeyExpr<'static> {
        self.naming.keys()
    }

    /// Returns where a captured key without wildcards is stored, or `None` if a name would be too long.
    pub fn stored_key(&self, key: &str) -> Option<ObjectKey> {
        self.naming.stored_key(key)
    }

    /// Returns the [earlier key](naming::earlier_key) of an own name in a collection with these captures.
    pub fn earlier_key<'a>(
        collection: &CollectionName,
        captures: impl IntoIterator<Item = &'a Capture>,
        name: &str,
    ) -> Option<ObjectKey> {
        naming::earlier_key(
            collection,
            &Vec::from_iter(captures.into_iter().map(|it| it.naming.clone())),
            name,
        )
    }

    /// Returns the captured key that is stored at `stored`, if there is one.
    pub fn original_key(&self, stored: &ObjectKey) -> Option<KeyExpr<'static>> {
        if self.series.is_some() && series::time_of(stored).is_some() {
            return self.original_key(&ObjectKey { object: stored.object.clone(), entry: None });
        }
        self.naming.original_key(stored)
    }

    /// Returns the decoder of a stored key, if it belongs to this capture and has a ROS type.
    pub fn decoder(&self, stored: &ObjectKey) -> Option<Decoder<'_>> {
        let (current, name) = (self.ros_type.as_ref()?, self.original_key(stored)?);
        let mut decoders = [current].into_iter().chain(&self.earlier_ros_types).map(|it| it.decoder(&name));
        decoders.find(|it| it.check_key().is_ok()).or_else(|| Some(current.decoder(&name)))
    }

    /// Like [`Capture::decoder`], but never with a type that was replaced.
    pub(super) fn current_decoder(&self, stored: &ObjectKey) -> Option<Decoder<'_>> {
        Some(self.ros_type.as_ref()?.decoder(&self.original_key(stored)?))
    }

    /// Returns a selection that includes all stored keys that match `keys`, and possibly others.
    pub fn selection(&self, keys: &keyexpr) -> Selection {
        Selection::new([self.pattern(keys).split('/').collect()])
    }

    /// Like [`Capture::selection`], as the pattern of a list.
    pub fn pattern(&self, keys: &keyexpr) -> String {
        self.naming.pattern(keys)
    }

    /// Returns a key expression for captured keys whose object ids begin with `head`, or `None` if these keys
    /// have no such expression.
    pub fn keys_of_objects(&self, head: &str) -> Option<String> {
        self.naming.keys_of_objects(head)
    }
}
