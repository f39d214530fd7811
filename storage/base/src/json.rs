//! Parses JSON that a client wrote. All code that needs a tree of such JSON uses this module.
//!
//! The `Deserialize` of `serde_json::Value` is unsuitable. If the first member of an object is named
//! `$serde_json::private::RawValue`, it parses that member's string as JSON with a new recursion limit, so a value
//! can nest deeply enough to overflow the stack.

use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Parses JSON with fewer than 128 levels of nesting. Of several members with the same name, the last counts.
///
/// # Errors
/// Describes the problem and its position.
pub fn parse(json: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(json).map(|Tree(value)| value)
}

struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(TreeVisitor).map(Tree)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(Tree(element)) = array.next_element()? {
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some((name, Tree(member))) = object.next_entry()? {
            members.insert(name, member);
        }
        Ok(Value::Object(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_json_gives_the_same_tree_as_in_serde_json() {
        let deep = |levels| "[".repeat(levels) + &"]".repeat(levels);
        let object = r#"{"a":1,"b":[null,true,-2,1.5,18446744073709551615,"\u00fc"],"a":{}}"#;
        for json in [object, "", "1 2", "1e999", &deep(127), &deep(128)] {
            assert_eq!(parse(json.as_bytes()).ok(), serde_json::from_str::<Value>(json).ok(), "{json}");
        }
    }

    #[test]
    fn no_member_name_has_a_special_meaning() {
        let json = r#"{"$serde_json::private::RawValue":"[1]"}"#;
        assert_eq!(parse(json.as_bytes()).unwrap().to_string(), json);
    }
}
