//! Reads hand-written YAML or JSON documents. Tolerates the output of editors, shells and templates: any
//! encoding that [`text`] supports, quoted numbers, and enum values in upper case. Errors include the line
//! number.

use figment::error::{Actual, Kind};
use figment::value::{Num, Value};
use odgm_shard_protocol::text;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};

use super::ConfigError;
use super::error::{at, dotted, explain, is_unknown_key, json};
use super::secret::{hidden_if_misplaced, shown_parser_error, shown_path};

/// A parsed document.
#[derive(Debug)]
pub struct Document {
    /// Human-readable origin; `None` for a request.
    source: Option<String>,
    text: String,
    tree: Value,
}

impl Document {
    /// Parses a document. An empty document is an empty map.
    ///
    /// # Errors
    /// Describes the problem and its location.
    pub fn parse(source: Option<String>, bytes: &[u8]) -> Result<Self, ConfigError> {
        let refuse = |problem: String| ConfigError {
            key: String::new(),
            value: None,
            source: source.clone(),
            problem,
        };
        let text = text::decode(bytes).map_err(|error| refuse(error.to_string()))?.into_owned();
        // Parse into a YAML value first, because that rejects duplicate keys.
        let yaml: yaml_serde::Value = yaml_serde::from_str(&text)
            .map_err(|error| refuse(shown_parser_error(&format!("invalid YAML: {error}"))))?;
        let tree = Value::serialize(&yaml).map_err(|error| refuse(shown_parser_error(&error.to_string())))?;
        let tree =
            if matches!(tree, Value::Empty(..)) { Value::from(figment::value::Dict::new()) } else { tree };
        Ok(Document { source, text, tree })
    }

    /// Parses a specification submitted under `name`, as a `T` and as JSON. `source` is its human-readable
    /// origin.
    ///
    /// # Errors
    /// Reports the key, its value and the allowed values.
    pub fn read_named<T: DeserializeOwned>(
        name: &str,
        source: Option<String>,
        body: &[u8],
    ) -> Result<(T, serde_json::Value), ConfigError> {
        let mut document = Document::parse(source, body)?;
        document.name(name)?;
        document.read()
    }

    /// Returns the origin of the document.
    pub(crate) fn source(&self) -> Option<&str> {
        self.source.as_deref()
    }

    /// Returns the content as written.
    pub fn tree(&self) -> &Value {
        &self.tree
    }

    /// Returns the origin of the document with the line number of a key.
    pub fn place(&self, path: &[String]) -> Option<String> {
        let line = (1..=path.len()).rev().find_map(|len| line_of(&self.text, &path[..len]));
        let line = line.map(|line| format!("line {line}"));
        let place: Vec<String> = self.source.iter().cloned().chain(line).collect();
        (!place.is_empty()).then(|| place.join(", "))
    }

    /// Keeps only some of the top-level keys. Errors still name the lines of the original text.
    pub fn retain(&mut self, keeps: impl Fn(&str, &serde_json::Value) -> bool) {
        if let Value::Dict(_, fields) = &mut self.tree {
            fields.retain(|key, value| keeps(key, &serde_json::to_value(value).unwrap_or_default()));
        }
    }

    /// Sets `name`, if the document has none.
    ///
    /// # Errors
    /// Fails if the document has a different name or is not a map.
    pub fn name(&mut self, name: &str) -> Result<(), ConfigError> {
        let path = ["name".to_owned()];
        let Value::Dict(_, fields) = &mut self.tree else {
            let problem = "must be a map of keys, in JSON or YAML".to_owned();
            return Err(ConfigError {
                key: String::new(),
                value: None,
                source: self.source.clone(),
                problem,
            });
        };
        let given = fields.entry(path[0].clone()).or_insert_with(|| Value::from(name));
        if given.as_str() == Some(name) {
            return Ok(());
        }
        let (key, value) = (dotted(&path), Some(json(given)));
        let problem = format!("must match the name in the request, {name:?}");
        Err(ConfigError { key, value, source: self.place(&path), problem })
    }

    /// Deserializes the document as a `T`, and also returns it as strict JSON.
    ///
    /// # Errors
    /// Reports the key, its value and the allowed values.
    pub fn read<T: DeserializeOwned>(&self) -> Result<(T, serde_json::Value), ConfigError> {
        let mut tree = self.tree.clone();
        let read = read(&mut tree).map_err(|error| {
            let (path, problem) = explain(&error);
            let shown = |value| json(&hidden_if_misplaced(&path, value, is_unknown_key(&error)));
            let value = at(&self.tree, &path).map(shown);
            ConfigError { key: dotted(&shown_path(&path)), value, source: self.place(&path), problem }
        })?;
        // This fails only for numbers wider than 64 bits, which no specification contains.
        Ok((read, serde_json::to_value(&tree).unwrap_or_default()))
    }
}

/// Deserializes a tree, normalizing quoted numbers and booleans, and enum values in upper case.
pub(super) fn read<T: DeserializeOwned>(tree: &mut Value) -> Result<T, figment::Error> {
    loop {
        let error = match tree.deserialize() {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        let Some(refused) = at_mut(tree, &error.path) else { return Err(error) };
        let Some(corrected) = corrected(&error.kind, refused) else { return Err(error) };
        *refused = corrected;
    }
}

/// Returns the normalized value of a rejected string, or `None` if it cannot be normalized.
fn corrected(refusal: &Kind, refused: &Value) -> Option<Value> {
    let Value::String(tag, text) = refused else { return None };
    let text = text.trim();
    match refusal {
        Kind::InvalidType(Actual::Str(_), expected) => match expected.as_str() {
            "a boolean" => text.to_ascii_lowercase().parse().ok().map(|truth| Value::Bool(*tag, truth)),
            "u8" | "u16" | "u32" | "u64" | "usize" | "i8" | "i16" | "i32" | "i64" => {
                let number =
                    text.parse::<u64>().map(Num::from).or_else(|_| text.parse::<i64>().map(Num::from));
                number.ok().map(|number| Value::Num(*tag, number))
            }
            _ => None,
        },
        Kind::UnknownVariant(_, allowed) => {
            let choice = allowed.iter().find(|choice| choice.eq_ignore_ascii_case(text))?;
            Some(Value::String(*tag, (*choice).to_owned()))
        }
        _ => None,
    }
}

fn at_mut<'a>(tree: &'a mut Value, path: &[String]) -> Option<&'a mut Value> {
    path.iter().try_fold(tree, |value, step| match value {
        Value::Dict(_, dict) => dict.get_mut(step),
        Value::Array(_, items) => items.get_mut(step.parse::<usize>().ok()?),
        _ => None,
    })
}

/// Returns the line number of a key or list item.
fn line_of(text: &str, path: &[String]) -> Option<usize> {
    // YAML values carry no positions, but errors do, so parse the text and fail at the key.
    let refused = Finder(path).deserialize(yaml_serde::Deserializer::from_str(text)).err()?;
    refused.location().map(|location| location.line())
}

/// Rejects the value at a path and accepts everything else.
struct Finder<'a>(&'a [String]);

impl Finder<'_> {
    fn pass<E: Error>(&self) -> Result<(), E> {
        if self.0.is_empty() { Err(E::custom("here")) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for Finder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Finder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("anything")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.pass()?;
        while let Some(is_on_path) = map.next_key_seed(Key(self.0))? {
            if is_on_path {
                return map.next_value_seed(Finder(&self.0[1..]));
            }
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.pass()?;
        let Ok(wanted) = self.0[0].parse::<usize>() else { return Ok(()) };
        for _ in 0..wanted {
            if items.next_element::<IgnoredAny>()?.is_none() {
                return Ok(());
            }
        }
        items.next_element_seed(Finder(&self.0[1..])).map(|_| ())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.pass()
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.pass()
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.pass()
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.pass()
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        self.pass()
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.pass()
    }
}

/// Tests whether a key is the next segment of a path, and rejects the last segment.
struct Key<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<bool, E> {
        match self.0 {
            [last] if last == key => Err(E::custom("here")),
            [next, ..] => Ok(next == key),
            [] => Ok(false),
        }
    }
}
