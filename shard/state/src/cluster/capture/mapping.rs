//! Maps captured zenoh keys to objects and entries, and back. Distinct keys of a collection never share a
//! stored key, and deleting one never deletes another.
//!
//! | key, captured by `fleet/**` | `object_chunks` | object | entry |
//! |---|---|---|---|
//! | `fleet/a/b/c/d` | none | `a%2Fb%2Fc%2Fd` | |
//! | `fleet/a/b/c/d` | 2 | `a%2Fb` | `c%2Fd` |
//! | `fleet/a/b` | 2 | `a%2Fb%` | |
//! | `fleet` | any | `%` | |
//! | `fleet/a`, without `strip_prefix` | none | `fleet%2F%2Fa` | |

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey, Partitioner};
use odgm_transport::{KeyExpr, canonize, intersects, keyexpr};

use super::spec::CaptureSpec;
use crate::ros::{Decoder, RosType};
use crate::state::Selection;

/// Ends the id of a key that longer keys would otherwise be entries of. An object's entries are deleted and
/// expire with its value, whereas zenoh keys are independent.
const OWN_VALUE: char = '%';
const MAX_ID_BYTES: usize = 255;

/// A valid capture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Capture {
    keys: KeyExpr<'static>,
    prefix: String,
    /// The start of all object ids: empty, or the prefix and `//`, which no key contains.
    id_prefix: String,
    object_chunks: Option<usize>,
    /// The time to live of stored samples.
    pub ttl: Option<Duration>,
    /// The minimum interval between stored puts of a key.
    pub every: Option<Duration>,
    /// The `partition_by` of the collection.
    pub partitioner: Partitioner,
    /// How long a series keeps each sample.
    pub series: Option<Duration>,
    pub(super) ros_type: Option<Arc<RosType>>,
    /// The keys of the overlapping captures of the other kind, which answer some of the gets.
    shared: Vec<KeyExpr<'static>>,
}

impl Capture {
    /// Returns `None` if the key expression is invalid.
    pub fn new(spec: &CaptureSpec) -> Option<Self> {
        let prefix = spec.prefix().to_owned();
        Some(Capture {
            keys: KeyExpr::try_from(spec.keys.clone()).ok()?,
            id_prefix: if spec.strips_prefix() { String::new() } else { escape("", &format!("{prefix}//")) },
            prefix,
            object_chunks: spec.object_chunks.map(|chunks| chunks as usize),
            ttl: spec.ttl.map(|ttl| ttl.duration()),
            every: spec.every.map(|every| every.duration()),
            partitioner: Partitioner::default(),
            series: spec.series.map(|series| series.duration()),
            ros_type: spec.ros_type.clone(),
            shared: Vec::new(),
        })
    }

    /// Notes which of the cluster's captures overlap this one.
    #[must_use]
    pub fn among<'a>(self, all: impl IntoIterator<Item = &'a CaptureSpec>) -> Self {
        let others = all.into_iter().filter(|other| other.series.is_some() != self.series.is_some());
        let keys = others.filter_map(|other| KeyExpr::try_from(other.keys.clone()).ok());
        Capture { shared: keys.filter(|keys| intersects(keys, &self.keys)).collect(), ..self }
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
        KeyExpr::try_from(format!("{}/@adv/pub/**", self.keys)).expect("a key with further chunks is valid")
    }

    /// Returns the captured keys.
    pub fn keys(&self) -> &KeyExpr<'static> {
        &self.keys
    }

    /// Returns where a captured key without wildcards is stored, or `None` if a name would be too long.
    pub fn stored_key(&self, key: &str) -> Option<ObjectKey> {
        let path = self.path(key)?;
        let (object, entry) = self.split(path);
        let mut id = escape(&self.id_prefix, object);
        let has_all_chunks = self.object_chunks == Some(object.split('/').count());
        if entry.is_none() && (has_all_chunks || path.is_empty()) {
            id.push(OWN_VALUE);
        }
        let entry = entry.map(|entry| EntryName::parse(&escape("", entry))).transpose().ok()?;
        Some(ObjectKey { object: ObjectId::parse(&id).ok()?, entry })
    }

    /// Returns the captured key that is stored at `stored`, if there is one.
    pub fn original_key(&self, stored: &ObjectKey) -> Option<KeyExpr<'static>> {
        if self.series.is_some() && series::time_of(stored).is_some() {
            return self.original_key(&ObjectKey { object: stored.object.clone(), entry: None });
        }
        let id = stored.object.as_str().strip_prefix(&self.id_prefix)?;
        let object = unescape(id.strip_suffix(OWN_VALUE).unwrap_or(id))?;
        let entry = unescape(stored.entry.as_ref().map_or("", EntryName::as_str))?;
        let key = KeyExpr::try_from(join(&[&self.prefix, &object, &entry])).ok()?;
        // Commands can write names that no key maps to, such as another spelling of an escape.
        let is_captured = self.stored_key(&key).as_ref() == Some(stored) && intersects(&self.keys, &key);
        is_captured.then_some(key)
    }

    /// Returns the decoder of a stored key, if it belongs to this capture and has a ROS type.
    pub fn decoder(&self, stored: &ObjectKey) -> Option<Decoder<'_>> {
        Some(self.ros_type.as_ref()?.decoder(&self.original_key(stored)?))
    }

    /// Returns a selection that includes all stored keys that match `keys`, and possibly others.
    pub fn selection(&self, keys: &keyexpr) -> Selection {
        Selection::new([self.pattern(keys).split('/').collect()])
    }

    /// Like [`Capture::selection`], as the pattern of a list.
    pub fn pattern(&self, keys: &keyexpr) -> String {
        let fixed: Vec<&str> = keys.split('/').take_while(|chunk| !chunk.contains('*')).collect();
        let fixed = fixed.join("/");
        let mut head = escape(&self.id_prefix, self.split(self.path(&fixed).unwrap_or_default()).0);
        head.truncate(head.floor_char_boundary(MAX_ID_BYTES));
        if head.is_empty() { "**".to_owned() } else { format!("{head}$*/**") }
    }

    /// Returns a key expression for captured keys whose object ids begin with `head`, or `None` if these keys
    /// have no such expression.
    pub fn keys_of_objects(&self, head: &str) -> Option<String> {
        if self.id_prefix.starts_with(head) {
            return Some(self.keys.to_string());
        }
        let path = unescape(head.strip_prefix(&self.id_prefix)?)?;
        if escape(&self.id_prefix, &path) != head || self.split(&path).1.is_some() {
            return None;
        }
        let keys = canonize(join(&[&self.prefix, &format!("{path}$*/**")])).ok()?;
        self.keys.includes(&keys).then(|| keys.to_string())
    }

    /// Returns the chunks of a key that follow the prefix.
    fn path<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix)?;
        if self.prefix.is_empty() || rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
    }

    /// Splits a path into the chunks of the object and of the entry.
    fn split<'a>(&self, path: &'a str) -> (&'a str, Option<&'a str>) {
        let end = self.object_chunks.and_then(|chunks| path.match_indices('/').nth(chunks.checked_sub(1)?));
        end.map_or((path, None), |(at, _)| (&path[..at], Some(&path[at + 1..])))
    }
}

fn join(parts: &[&str]) -> String {
    parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// Returns `head` followed by `text`, in which the characters that keys allow and names do not are
/// percent-encoded.
fn escape(head: &str, text: &str) -> String {
    let mut escaped = String::with_capacity(head.len() + text.len() + 16);
    escaped.push_str(head);
    for character in text.chars() {
        match character {
            '/' => escaped.push_str("%2F"),
            _ if matches!(character, '%' | '@') || character.is_control() => {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    write!(escaped, "%{byte:02X}").expect("writing to a string cannot fail");
                }
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}
