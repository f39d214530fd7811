//! Lets users address captured keys by their own names.

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_transport::{KeyExpr, canonize, intersects};

use super::mapping::Capture;
use super::spec::CaptureSpec;
use crate::ros::{Decoder, TopicKey, is_topic_chunk};

/// No longer key can be stored.
const MAX_BYTES: usize = 1024;

/// Some or all of the keys that a collection captures.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CapturedNames {
    captures: Vec<Capture>,
    wanted: Option<KeyExpr<'static>>,
    /// The ROS topic that `wanted` was given as, with the leading slash.
    topic: Option<String>,
}

impl CapturedNames {
    /// Returns all keys of these captures.
    pub fn new(specs: &[CaptureSpec]) -> Self {
        CapturedNames { captures: specs.iter().filter_map(Capture::new).collect(), ..Self::default() }
    }

    /// Narrows the keys to a zenoh key expression. Returns `None` if it is invalid or matches no captured key.
    pub fn matching(&self, keys: &str) -> Option<Self> {
        let keys = canonize(keys.to_owned()).ok().filter(|keys| keys.len() <= MAX_BYTES)?;
        let captures: Vec<_> =
            self.captures.iter().filter(|capture| intersects(capture.keys(), &keys)).cloned().collect();
        (!captures.is_empty()).then_some(CapturedNames { captures, wanted: Some(keys), topic: None })
    }

    /// Narrows the keys to a ROS topic, whose namespaces may be `*`. Returns `None` unless a capture of the form
    /// `DOMAIN_ID/TOPIC/*/*` names it. Of several domains, the first counts.
    pub fn topic(&self, name: &str) -> Option<Self> {
        let name = name.strip_prefix('/').unwrap_or(name);
        if name.ends_with('*') || !name.split('/').all(|chunk| chunk == "*" || is_topic_chunk(chunk)) {
            return None;
        }
        let named = self.captures.iter().find_map(|capture| {
            let own = TopicKey::of_any_type(capture.keys()).filter(|own| !own.topic.ends_with('*'))?;
            let keys = KeyExpr::try_from(format!("{}/{name}/*/*", own.domain)).ok()?;
            self.matching(&keys).filter(|_| intersects(capture.keys(), &keys))
        });
        Some(CapturedNames { topic: Some(format!("/{name}")), ..named? })
    }

    /// Returns the topic to which [`CapturedNames::topic`] narrowed the keys.
    pub fn wanted_topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// Returns a pattern that includes the stored keys of that topic, but not the samples of a series.
    pub fn without_samples(&self) -> String {
        let pattern = self.stored().unwrap_or_default();
        if self.is_series() { pattern.strip_suffix("/**").unwrap_or("*").to_owned() } else { pattern }
    }

    /// Returns where that topic is stored if it has the type of its capture.
    pub fn topic_key(&self) -> Option<ObjectKey> {
        let (capture, topic) = (self.captures.first()?, self.wanted.as_ref()?.strip_suffix("/*/*")?);
        capture.stored_key(&format!("{topic}/{}", capture.ros_type.as_ref()?.key_suffix().ok()?))
    }

    /// Returns the ROS topic of a stored key, with the leading slash.
    pub fn topic_of(&self, stored: &ObjectKey) -> Option<String> {
        topic_in(&self.name_of(stored)?).map(str::to_owned)
    }

    /// Returns whether any of the keys has a ROS type.
    pub fn has_types(&self) -> bool {
        self.captures.iter().any(|capture| capture.ros_type.is_some())
    }

    /// Forgets the ROS types, so that no value is decoded.
    pub fn remove_types(&mut self) {
        self.captures.iter_mut().for_each(|capture| capture.ros_type = None);
    }

    /// Returns the decoder of a stored key, if it has a ROS type.
    pub fn decoder(&self, stored: &ObjectKey) -> Option<Decoder<'_>> {
        self.captures.iter().find_map(|capture| capture.decoder(stored))
    }

    /// Like [`CapturedNames::decoder`], but never with a type that was replaced.
    pub fn current_decoder(&self, stored: &ObjectKey) -> Option<Decoder<'_>> {
        self.captures.iter().find_map(|capture| capture.current_decoder(stored))
    }

    /// Returns how long the samples of a stored key are kept, if it belongs to a series.
    pub fn retention(&self, stored: &ObjectKey) -> Option<std::time::Duration> {
        self.captures.iter().find(|capture| capture.original_key(stored).is_some())?.series
    }

    /// Returns whether the keys are series.
    pub fn is_series(&self) -> bool {
        self.captures.iter().any(|capture| capture.series.is_some())
    }

    /// Returns whether the keys were narrowed.
    pub fn is_narrowed(&self) -> bool {
        self.wanted.is_some()
    }

    /// Returns the stored key, or for wildcards a pattern that includes all stored keys and possibly others. Returns
    /// `None` for a key that is too long to be stored.
    pub fn stored(&self) -> Option<String> {
        match (self.captures.as_slice(), &self.wanted) {
            ([capture], Some(keys)) if keys.contains('*') => Some(capture.pattern(keys)),
            ([capture], Some(key)) => capture.stored_key(key).map(|key| key.to_string()),
            _ => Some("**".to_owned()),
        }
    }

    /// See [`Capture::earlier_key`].
    pub fn earlier_key(&self, collection: &CollectionName, name: &str) -> Option<ObjectKey> {
        Capture::earlier_key(collection, &self.captures, name)
    }

    /// Returns whether a stored key remains after narrowing.
    pub fn selects(&self, stored: &ObjectKey) -> bool {
        !self.is_narrowed() || self.name_of(stored).is_some()
    }

    /// Adds the own name of a stored key to its JSON object.
    pub fn named(&self, stored: &ObjectKey, mut json: serde_json::Value) -> serde_json::Value {
        if let Some(name) = self.name_of(stored) {
            if let Some(topic) = topic_in(&name) {
                json["ros_topic"] = topic.into();
            }
            json["captured_key"] = name.into();
        }
        json
    }

    /// Returns the own name of a stored key, if it is one of these keys.
    pub fn name_of(&self, stored: &ObjectKey) -> Option<String> {
        let name = self.captures.iter().find_map(|capture| capture.original_key(stored))?;
        self.wanted.as_ref().is_none_or(|wanted| intersects(wanted, &name)).then(|| name.to_string())
    }
}

fn topic_in(key: &str) -> Option<&str> {
    let key = TopicKey::parse(key).filter(|key| key.type_name().is_some())?;
    key.topic.split('/').skip(1).all(is_topic_chunk).then_some(key.topic)
}
