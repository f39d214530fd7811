//! Reads replies into types that would reject what a later node adds.

use serde::de::{DeserializeOwned, Error, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Reads a value of an enum that this version does not know as the default.
pub(crate) fn or_default<'de, T: DeserializeOwned + Default, D: Deserializer<'de>>(
    field: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(Value::deserialize(field)?).unwrap_or_default())
}

/// Reads a list of structs without the fields that they lack, even if they have `deny_unknown_fields`.
pub(crate) fn structs<'de, T: DeserializeOwned, D: Deserializer<'de>>(field: D) -> Result<Vec<T>, D::Error> {
    let read = |item: Value| T::deserialize(&item).or_else(|_| T::deserialize(KnownFields(item)));
    Vec::deserialize(field)?.into_iter().map(|item| read(item).map_err(D::Error::custom)).collect()
}

struct KnownFields(Value);

impl<'de> Deserializer<'de> for KnownFields {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> serde_json::Result<V::Value> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _: &str,
        known: &[&str],
        visitor: V,
    ) -> serde_json::Result<V::Value> {
        if let Value::Object(fields) = &mut self.0 {
            fields.retain(|name, _| known.contains(&name.as_str()));
        }
        self.0.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
