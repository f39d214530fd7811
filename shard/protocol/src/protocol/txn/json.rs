//! The JSON form of a transaction, before its names and values are checked.

use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::quantity::{unquoted, unquoted_option};

/// Maximum length of a list. No valid transaction reaches it, because its parts would exceed the limit on bytes.
pub(super) const MAX_PARTS: usize = 1 << 20;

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
    #[serde(rename = "if", default, deserialize_with = "parts", skip_serializing_if = "Vec::is_empty")]
    pub(super) checks: Vec<Object<CheckJson>>,
    #[serde(default, deserialize_with = "parts")]
    pub(super) then: Vec<StepJson>,
    #[serde(rename = "else", default, deserialize_with = "parts", skip_serializing_if = "Vec::is_empty")]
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
    pub(super) claim: Option<u64>,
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

/// Reads a list of checks or steps, which take ten times the size of their text.
fn parts<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    struct Parts<T>(PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for Parts<T> {
        type Value = Vec<T>;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a sequence")
        }
        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut parts = Vec::new();
            while let Some(part) = list.next_element()? {
                if parts.len() == MAX_PARTS {
                    return Err(A::Error::custom(format!("a list has more than {MAX_PARTS} elements")));
                }
                parts.push(part);
            }
            Ok(parts)
        }
    }
    deserializer.deserialize_seq(Parts(PhantomData))
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum ValueJson {
    Text(String),
    Bytes(Object<Base64Json>),
}

/// The derived implementation would first copy any JSON into a tree of 16 times its size.
impl<'de> Deserialize<'de> for ValueJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl<'de> Visitor<'de> for Forms {
            type Value = ValueJson;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a value, which must be a string or {\"base64\": \"…\"}")
            }
            fn visit_str<E>(self, text: &str) -> Result<ValueJson, E> {
                Ok(ValueJson::Text(text.to_owned()))
            }
            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<ValueJson, A::Error> {
                Base64Json::deserialize(MapAccessDeserializer::new(fields)).map(Object).map(ValueJson::Bytes)
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Base64Json {
    pub(super) base64: String,
}
