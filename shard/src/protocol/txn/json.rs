//! The JSON form of a transaction, before its names and values are checked.

use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::quantity::{unquoted, unquoted_option};

/// Requires a JSON object; serde's derived structs would also accept an array of their fields.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct Object<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = Object<T>;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a JSON object")
            }
            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields)).map(Object)
            }
        }
        deserializer.deserialize_map(Fields(PhantomData))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TxnJson {
    #[serde(rename = "if", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) checks: Vec<Object<CheckJson>>,
    #[serde(default)]
    pub(super) then: Vec<StepJson>,
    #[serde(rename = "else", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) otherwise: Vec<StepJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CheckJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
    #[serde(default, deserialize_with = "unquoted_option", skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<u64>,
    #[serde(default, deserialize_with = "unquoted_option", skip_serializing_if = "Option::is_none")]
    pub(super) created_revision: Option<u64>,
    #[serde(default, deserialize_with = "unquoted_option", skip_serializing_if = "Option::is_none")]
    pub(super) absent: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<ValueJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum StepJson {
    #[serde(alias = "PUT", alias = "Put")]
    Put(Object<PutJson>),
    #[serde(alias = "DELETE", alias = "Delete")]
    Delete(Object<DeleteJson>),
    #[serde(alias = "INCREMENT", alias = "Increment")]
    Increment(Object<IncrementJson>),
    #[serde(alias = "TOUCH", alias = "Touch")]
    Touch(Object<TouchJson>),
    #[serde(alias = "MERGE", alias = "Merge")]
    Merge(Object<MergeJson>),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PutJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
    pub(super) value: ValueJson,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) encoding: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ttl: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IncrementJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
    #[serde(default = "one", deserialize_with = "unquoted")]
    pub(super) by: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TouchJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
    pub(super) ttl: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MergeJson {
    pub(super) object: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) entry: Option<String>,
    pub(super) patch: Box<RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ttl: Option<String>,
}

fn one() -> i64 {
    1
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a value must be a string or {\"base64\": \"…\"}")]
pub(super) enum ValueJson {
    Text(String),
    Bytes(Object<Base64Json>),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Base64Json {
    pub(super) base64: String,
}
