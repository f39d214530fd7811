//! The type of a topic as the description of a collection records it, and the decoding of its messages.

use std::sync::OnceLock;

use odgm_shard_protocol::object::Value;
use serde::{Deserialize, Serialize};

use super::cdr::{self, Json, Mismatch, Wanted};
use super::hash;
use super::key::{NO_HASH, TopicKey};
use super::layout::Layout;
use super::msg::{DefinitionError, TypeName};

/// The type of a ROS topic.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RosType {
    name: String,
    definition: String,
    /// The last chunk of the topic's key, for a put that precedes all publishers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    /// Filled on first use, because the records of a cluster are read far more often than their messages.
    #[serde(skip)]
    parsed: OnceLock<Result<Parsed, DefinitionError>>,
}

#[derive(Debug)]
struct Parsed {
    layout: Layout,
    dds_type: String,
    hashes: [String; 4],
}

impl Parsed {
    fn new(layout: Layout) -> Self {
        let dds_type = format!("{}::msg::dds_::{}_", layout.root.package, layout.root.name);
        Parsed { hashes: hash::all(&layout), dds_type, layout }
    }

    fn accepts(&self, hash: &str) -> bool {
        hash == NO_HASH || self.hashes.iter().any(|own| own == hash)
    }
}

impl PartialEq for RosType {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.definition, &self.hash) == (&other.name, &other.definition, &other.hash)
    }
}

impl Eq for RosType {}

impl RosType {
    /// Collects the definition of a type. `source` returns the `.msg` text of it and of each nested type. `hash` is the
    /// one that the user's installation gives it, if that is known.
    ///
    /// # Errors
    /// Fails if a text is missing or invalid, or the types are recursive or too large.
    pub fn collect(
        name: &TypeName,
        hash: Option<String>,
        source: &mut dyn FnMut(&TypeName) -> Result<String, DefinitionError>,
    ) -> Result<Self, DefinitionError> {
        let definition = Layout::collect(name, source)?.text;
        let collected = RosType { name: name.to_string(), definition, hash, parsed: OnceLock::new() };
        collected.key_suffix()?;
        Ok(collected)
    }

    /// Returns the name, such as `sensor_msgs/msg/BatteryState`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the concatenated `.msg` texts.
    pub fn definition(&self) -> &str {
        self.parsed().map_or(&self.definition, |parsed| &parsed.layout.text)
    }

    /// Returns the last two chunks of the keys of this type.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn key_suffix(&self) -> Result<String, DefinitionError> {
        let parsed = self.parsed()?;
        Ok(format!("{}/{}", parsed.dds_type, self.hash.as_ref().unwrap_or(&parsed.hashes[0])))
    }

    /// Returns the decoder for the messages of a zenoh key.
    pub fn decoder(&self, key: &str) -> Decoder<'_> {
        Decoder { ros_type: self, layout: self.layout_of(key).map_err(Mismatch) }
    }

    fn layout_of(&self, key: &str) -> Result<&Layout, String> {
        let (parsed, name) = (self.parsed().map_err(|error| error.0)?, &self.name);
        let key = TopicKey::parse(key).ok_or("the key is not that of a ROS topic")?;
        if key.dds_type != parsed.dds_type {
            let other = key.type_name().unwrap_or_else(|| key.dds_type.to_owned());
            return Err(format!("the message has the type {other:?}, not {name}"));
        }
        if !parsed.accepts(key.hash) {
            return Err(format!(
                "the message has another version of {name} than the collection: {:?}",
                key.hash
            ));
        }
        Ok(&parsed.layout)
    }

    fn parsed(&self) -> Result<&Parsed, DefinitionError> {
        let parse = || {
            let parsed = Parsed::new(Layout::parse(&self.name.parse()?, &self.definition)?);
            if self.hash.as_ref().is_some_and(|hash| !parsed.accepts(hash)) {
                let (name, own) = (&self.name, &parsed.hashes[0]);
                return Err(DefinitionError(format!(
                    "the hash of {name} belongs to another definition; this one has {own}"
                )));
            }
            Ok(parsed)
        };
        self.parsed.get_or_init(parse).as_ref().map_err(Clone::clone)
    }
}

/// Decodes the messages of one key. If the key names another type or version, every message is a [`Mismatch`].
#[derive(Debug)]
pub struct Decoder<'a> {
    /// The type that the collection expects.
    pub ros_type: &'a RosType,
    layout: Result<&'a Layout, Mismatch>,
}

impl Decoder<'_> {
    /// Checks the type and the version in the key.
    ///
    /// # Errors
    /// Names the other type or version.
    pub fn check_key(&self) -> Result<(), Mismatch> {
        self.layout.clone().map(drop)
    }

    /// Checks a message without converting it.
    ///
    /// # Errors
    /// Names the first field that does not match.
    pub fn check(&self, message: &[u8]) -> Result<(), Mismatch> {
        cdr::decode(self.layout.clone()?, message, &Wanted::NOTHING, 0).map(drop)
    }

    /// Returns up to `max_bytes` of a message's JSON.
    ///
    /// # Errors
    /// As [`Decoder::check`].
    pub fn json(&self, message: &[u8], max_bytes: usize) -> Result<Json, Mismatch> {
        cdr::decode(self.layout.clone()?, message, &Wanted::All, max_bytes)
    }

    /// Returns JSON that equals that of the whole message in the scalars at `pointers`, and omits most of the rest.
    ///
    /// # Errors
    /// As [`Decoder::check`].
    pub fn fields(&self, message: &[u8], pointers: &[&str]) -> Result<Value, Mismatch> {
        let json =
            cdr::decode(self.layout.clone()?, message, &Wanted::Pointers(pointers.to_vec()), usize::MAX)?;
        Ok(Value { payload: json.text.into(), encoding: String::new(), attachment: None })
    }
}
