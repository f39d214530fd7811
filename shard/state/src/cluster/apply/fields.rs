//! A description as a list of paths and values, such as `limits.objects` and `capture[fleet/**].ttl`. It is derived from
//! the serialized form, so it includes every field.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::cluster::description::CollectionDefinition;
use crate::cluster::error::SpecError;

/// The lists, each with the field that identifies its items.
const LISTS: [(&str, &str); 2] = [("indexes", "name"), ("capture", "keys")];

/// The hashes of the values of a file, by path.
pub(super) type Hashes = BTreeMap<String, u64>;

/// The order is that of the lists, which decides the default of `strip_prefix`.
#[derive(Debug, Clone, Default)]
pub(super) struct Fields(Vec<(String, Value)>);

impl Fields {
    pub(super) fn of(definition: &CollectionDefinition) -> Self {
        let mut definition = definition.clone();
        definition.spec.tombstones = definition.spec.tombstones();
        // These follow from the changes of `ros_type`.
        definition.capture.iter_mut().for_each(|capture| capture.earlier_ros_types.clear());
        Fields::of_json(&json!(definition))
    }

    pub(super) fn of_json(description: &Value) -> Self {
        let mut fields = Fields::default();
        entries(description).for_each(|(name, value)| fields.add(name.clone(), value));
        fields
    }

    fn add(&mut self, path: String, value: &Value) {
        match (identity(&path), value) {
            (Some(identity), Value::Array(items)) => {
                for item in items {
                    let id = item[identity].as_str().unwrap_or_default();
                    self.0.extend(
                        entries(item).map(|(name, value)| (format!("{path}[{id}].{name}"), value.clone())),
                    );
                }
            }
            (_, Value::Object(fields)) => {
                fields.iter().for_each(|(name, value)| self.add(format!("{path}.{name}"), value))
            }
            _ => self.0.push((path, value.clone())),
        }
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|(path, _)| path)
    }

    /// Returns null for an omitted field.
    pub(super) fn get(&self, path: &str) -> &Value {
        self.0.iter().find(|(known, _)| known == path).map_or(&Value::Null, |(_, value)| value)
    }

    pub(super) fn set(&mut self, path: &str, value: Value) {
        match self.0.iter_mut().find(|(known, _)| known == path) {
            Some((_, old)) => *old = value,
            None => self.0.push((path.to_owned(), value)),
        }
    }

    /// Copies a field, and the rest of its item if that is missing here.
    pub(super) fn take_from(&mut self, other: &Fields, path: &str) {
        let missing =
            split(path).filter(|_| self.is_orphan(path)).map(|(list, id, _)| format!("{list}[{id}]."));
        for (path, value) in &other.0 {
            if missing.as_ref().is_some_and(|item| path.starts_with(item)) {
                self.set(path, value.clone());
            }
        }
        self.set(path, other.get(path).clone());
    }

    /// Returns a description with only the top-level field that contains a path.
    pub(super) fn section(&self, path: &str) -> Value {
        let name = path.split(['.', '[']).next().unwrap_or(path);
        json!({name: self.tree().get(name).cloned().unwrap_or_else(|| json!({}))})
    }

    /// Returns whether the path belongs to an item of a list that does not exist.
    pub(super) fn is_orphan(&self, path: &str) -> bool {
        split(path).is_some_and(|(list, id, _)| {
            self.get(&format!("{list}[{id}].{}", identity(list).unwrap_or_default())).is_null()
        })
    }

    /// Returns the hashes of the fields that are `given`, or differ from their defaults.
    pub(super) fn hashes(&self, given: &Fields) -> Hashes {
        // The default of the history depends on the captures.
        let defaults = json!({"name": self.get("name"), "tombstones": {}, "capture": self.tree()["capture"]});
        let defaults = serde_json::from_value(defaults)
            .map(|it: CollectionDefinition| Fields::of_json(&json!(it.spec)))
            .unwrap_or_default();
        let chosen =
            self.0.iter().filter(|(path, value)| value != defaults.get(path) || !given.get(path).is_null());
        chosen.map(|(path, value)| (path.clone(), hash(value))).collect()
    }

    pub(super) fn definition(&self) -> Result<CollectionDefinition, SpecError> {
        serde_json::from_value(self.tree()).map_err(|error| SpecError::Invalid(error.to_string()))
    }

    fn tree(&self) -> Value {
        let (mut tree, mut items) = (json!({}), Vec::<((&str, &str), Value)>::new());
        for (path, value) in self.0.iter().filter(|(path, value)| !value.is_null() && !self.is_orphan(path)) {
            match split(path) {
                None => *path.split('.').fold(&mut tree, |tree, name| &mut tree[name]) = value.clone(),
                Some((list, id, name)) => match items.iter_mut().find(|(known, _)| *known == (list, id)) {
                    Some((_, item)) => item[name] = value.clone(),
                    None => items.push(((list, id), json!({name: value}))),
                },
            }
        }
        for (list, _) in LISTS {
            tree[list] =
                items.iter().filter(|((of, _), _)| *of == list).map(|(_, item)| item.clone()).collect();
        }
        tree
    }
}

/// Returns the list, the id of the item and the field that a path names.
pub(super) fn split(path: &str) -> Option<(&str, &str, &str)> {
    let (list, rest) = path.split_once('[')?;
    rest.rsplit_once("].").map(|(id, name)| (list, id, name))
}

pub(super) fn hash(value: &Value) -> u64 {
    xxhash_rust::xxh3::xxh3_64(value.to_string().as_bytes())
}

fn identity(list: &str) -> Option<&'static str> {
    LISTS.iter().find(|(name, _)| *name == list).map(|(_, identity)| *identity)
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
