//! Argument types for keys, patterns and shards.

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_server::cluster::capture::CapturedNames;

/// A key on the command line: `collection/object[/entry]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyArgument {
    /// The collection.
    pub collection: CollectionName,
    /// The key within the collection.
    pub key: ObjectKey,
    /// The text after the collection. If it has more parts than `key`, it must be the name of a captured key.
    pub path: String,
    /// The captures of the collection, once it is known; only those of a ROS topic if the argument names one.
    pub names: Box<CapturedNames>,
}

impl std::str::FromStr for KeyArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((collection, key)) = text.split_once('/') else {
            return Err("expected collection/object or collection/object/entry".into());
        };
        let (path, key) = (key.to_owned(), Vec::from_iter(key.split('/').take(2)).join("/"));
        if path != key && path.contains('*') {
            return Err("a key must not contain wildcards".into());
        }
        let refused = |error: odgm_shard_protocol::object::id::NameError| error.to_string();
        Ok(KeyArgument {
            collection: first_part(collection)?,
            key: key.parse().map_err(refused)?,
            path,
            names: Box::default(),
        })
    }
}

impl std::fmt::Display for KeyArgument {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.collection, self.key)
    }
}

/// The part of a collection to list or watch: `collection[/object[/entry]]`, wildcards allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatternArgument {
    /// The collection.
    pub collection: CollectionName,
    /// The object and entry segments as a zenoh key expression. `None` selects the whole collection.
    pub pattern: Option<String>,
    /// The captured keys whose own names match the pattern, once the collection is known.
    pub captured: Option<CapturedNames>,
    /// The captures of the collection, once it is known; only those of a ROS topic if the argument names one.
    pub names: Box<CapturedNames>,
}

impl std::str::FromStr for PatternArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, pattern) = match text.split_once('/') {
            Some((name, pattern)) => (name, Some(pattern)),
            None => (text, None),
        };
        let collection = first_part(name)?;
        if let Some(pattern) = pattern
            && pattern.split('/').any(|chunk| chunk.is_empty() || chunk.starts_with('@'))
        {
            return Err("the parts of a pattern must not be empty or begin with @".into());
        }

        Ok(PatternArgument {
            collection,
            pattern: pattern.map(|pattern| Vec::from_iter(pattern.split('/').map(zenoh_chunk)).join("/")),
            captured: None,
            names: Box::default(),
        })
    }
}

/// Translates the shell's `robot*` to zenoh's `robot$*`.
fn zenoh_chunk(chunk: &str) -> String {
    if chunk.chars().all(|letter| letter == '*') {
        return chunk.to_owned();
    }
    let mut translated = String::with_capacity(chunk.len() + 1);
    for letter in chunk.chars() {
        match letter {
            '*' if translated.ends_with('*') => {}
            '*' if !translated.ends_with('$') => translated.push_str("$*"),
            other => translated.push(other),
        }
    }
    translated
}

impl PatternArgument {
    /// Checks that the pattern can match stored keys.
    pub fn check_parts(&self) -> Result<(), String> {
        let parts = self.pattern.iter().flat_map(|pattern| pattern.split('/'));
        if parts.filter(|part| *part != "**").count() > 2 {
            return Err("a pattern has at most three parts: collection/object/entry".into());
        }
        Ok(())
    }

    /// Parses a pattern of stored keys.
    pub fn stored(text: &str) -> Result<Self, String> {
        text.parse().and_then(|pattern: Self| pattern.check_parts().map(|()| pattern))
    }

    /// Returns the key if the pattern has no wildcards.
    pub fn key(&self) -> Option<KeyArgument> {
        format!("{}/{}", self.collection, self.pattern.as_ref()?).parse().ok()
    }
}

/// `collection/partition`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardArgument {
    /// The collection.
    pub collection: CollectionName,
    /// The partition.
    pub partition: u32,
}

impl std::str::FromStr for ShardArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || "expected collection/partition, such as users/3".to_owned();
        let (collection, partition) = text.split_once('/').ok_or_else(refused)?;
        let partition = partition.parse().map_err(|_| refused())?;
        Ok(ShardArgument { collection: self::collection(collection)?, partition })
    }
}

fn first_part(text: &str) -> Result<CollectionName, String> {
    let hint =
        if text.is_empty() { "; put the collection before a ROS topic, as in latched/map" } else { "" };
    collection(text).map_err(|error| error + hint)
}

/// Parses the name of a collection.
pub(super) fn collection(text: &str) -> Result<CollectionName, String> {
    CollectionName::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::PatternArgument;

    #[test]
    fn a_pattern_without_wildcards_is_a_key() {
        let pattern: PatternArgument = "users/alice/name".parse().unwrap();
        assert_eq!(pattern.key().unwrap().to_string(), "users/alice/name");
        assert_eq!("users/*".parse::<PatternArgument>().unwrap().key(), None);
        assert_eq!("users".parse::<PatternArgument>().unwrap().key(), None);
    }
}
