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

use odgm_transport::{KeyExpr, canonize, intersects, keyexpr};

use super::claim::ClaimEntry;
use super::{file, series};
use crate::object::{CollectionName, EntryName, ObjectId, ObjectKey};

/// Ends the id of a key that longer keys would otherwise be entries of. An object's entries are deleted and
/// expire with its value, whereas zenoh keys are independent.
const OWN_VALUE: char = '%';
const MAX_ID_BYTES: usize = 255;
/// No longer key can be stored.
const MAX_NAME_BYTES: usize = 1024;

/// The names of the keys of one capture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Naming {
    keys: KeyExpr<'static>,
    prefix: String,
    /// The start of all object ids: empty, or the prefix and `//`, which no key contains.
    id_prefix: String,
    object_chunks: Option<usize>,
}

/// Returns the key that a name means if it is the own name of a captured key, whose first chunk may be omitted if that is
/// the name of the collection. The result does not depend on what is stored.
pub fn resolve(collection: &CollectionName, captures: &[Naming], name: &str) -> Option<ObjectKey> {
    let literal = name.parse::<ObjectKey>().ok();
    if name.contains('*')
        || name.len() > MAX_NAME_BYTES
        || literal.as_ref().is_some_and(|key| key.entry.is_none() || key.object.as_str().contains('%'))
    {
        return None;
    }
    let short = (!literal.as_ref().is_some_and(is_stored_form)).then(|| format!("{collection}/{name}"));
    [name.to_owned()]
        .into_iter()
        .chain(short)
        .flat_map(KeyExpr::try_from)
        .find_map(|name| captures.iter().find(|capture| intersects(&capture.keys, &name))?.stored_key(&name))
}

/// Returns the key under which clients before version 0.5 stored an own name, if that has a spelling of two parts. It is
/// never a key with another meaning.
pub fn earlier_key(collection: &CollectionName, captures: &[Naming], name: &str) -> Option<ObjectKey> {
    let short = name.strip_prefix(collection.as_str()).and_then(|rest| rest.strip_prefix('/'));
    let spelling = short.filter(|short| short.contains('/')).unwrap_or(name);
    let key = spelling.parse().ok().filter(|key| !is_stored_form(key))?;
    let stored = resolve(collection, captures, spelling)?;
    let is_captured = captures.iter().any(|capture| capture.original_key(&key).is_some());
    (!is_captured && resolve(collection, captures, name) == Some(stored)).then_some(key)
}

/// Returns whether a key is no short form of a name, because it has an escape or an entry that odgm names.
pub fn is_stored_form(key: &ObjectKey) -> bool {
    key.to_string().contains('%')
        || ClaimEntry::of(key).is_some()
        || series::time_of(key).is_some()
        || file::chunk_hash(key).is_some()
}

/// Returns the chunks of a key expression before its first wildcard, or before its last chunk.
pub fn prefix(keys: &str) -> &str {
    let fixed = keys.split('*').next().unwrap_or_default();
    fixed.rsplit_once('/').map_or("", |(prefix, _)| prefix)
}

impl Naming {
    /// Returns `None` if the key expression is invalid.
    pub fn new(keys: &str, strips_prefix: bool, object_chunks: Option<u32>) -> Option<Self> {
        let prefix = prefix(keys).to_owned();
        Some(Naming {
            keys: KeyExpr::try_from(keys.to_owned()).ok()?,
            id_prefix: if strips_prefix { String::new() } else { escape("", &format!("{prefix}//")) },
            prefix,
            object_chunks: object_chunks.map(|chunks| chunks as usize),
        })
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

    /// The inverse of [`Naming::stored_key`].
    pub fn original_key(&self, stored: &ObjectKey) -> Option<KeyExpr<'static>> {
        let id = stored.object.as_str().strip_prefix(&self.id_prefix)?;
        let object = unescape(id.strip_suffix(OWN_VALUE).unwrap_or(id))?;
        let entry = unescape(stored.entry.as_ref().map_or("", EntryName::as_str))?;
        let key = KeyExpr::try_from(join(&[&self.prefix, &object, &entry])).ok()?;
        // Commands can write names that no key maps to, such as another spelling of an escape.
        let is_captured = self.stored_key(&key).as_ref() == Some(stored) && intersects(&self.keys, &key);
        is_captured.then_some(key)
    }

    /// Returns a pattern that includes all stored keys that match `keys`, and possibly others.
    pub fn pattern(&self, keys: &keyexpr) -> String {
        let fixed: Vec<&str> = keys.split('/').take_while(|chunk| !chunk.contains('*')).collect();
        let fixed = fixed.join("/");
        let mut head = escape(&self.id_prefix, self.split(self.path(&fixed).unwrap_or_default()).0);
        head.truncate(head.floor_char_boundary(MAX_ID_BYTES));
        if head.is_empty() { "**".to_owned() } else { format!("{head}$*/**") }
    }

    /// Returns a key expression for the captured keys whose object ids begin with `head`, if there is one.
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
