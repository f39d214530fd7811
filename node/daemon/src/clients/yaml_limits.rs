//! Bounds the time and memory that parsing the YAML of a request takes.
//!
//! yaml_serde limits the number of aliases, but not the size of what they repeat, and its scanner takes time quadratic
//! in the number of open brackets.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// Maximum size of a document.
pub(crate) const MAX_BYTES: usize = 64 << 10;
/// Maximum number of `[` and `{` in a document.
const MAX_BRACKETS: usize = 1024;
/// Maximum number of values and bytes of strings once aliases are expanded. No document without aliases reaches it.
const MAX_EXPANDED: usize = 4 * MAX_BYTES;

/// Checks that a document of up to [`MAX_BYTES`] is safe to parse. Other faults are left to the parser.
///
/// # Errors
/// Describes the exceeded limit.
pub(crate) fn check(document: &[u8]) -> Result<(), String> {
    let Ok(text) = odgm_shard_protocol::text::decode(document) else { return Ok(()) };
    if text.matches(['[', '{']).count() > MAX_BRACKETS {
        return Err(format!("has more than {MAX_BRACKETS} opening brackets"));
    }
    let size = Cell::new(0);
    // The parser stops at any other error too, before it has expanded more.
    let _ = Measure(&size).deserialize(yaml_serde::Deserializer::from_str(&text));
    if size.get() > MAX_EXPANDED {
        return Err(format!("exceeds {} KiB once its aliases are expanded", MAX_EXPANDED >> 10));
    }
    Ok(())
}

/// Adds up the expanded size of any value without storing it, and fails beyond the limit.
#[derive(Clone, Copy)]
struct Measure<'a>(&'a Cell<usize>);

impl Measure<'_> {
    fn add<E: Error>(self, size: usize) -> Result<(), E> {
        self.0.set(self.0.get() + size);
        if self.0.get() > MAX_EXPANDED { Err(E::custom("too large")) } else { Ok(()) }
    }
}

impl<'de> DeserializeSeed<'de> for Measure<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.add(1)?;
        deserializer.deserialize_any(self)
    }
}

macro_rules! accept {
    ($($method:ident($($scalar:ty)?))*) => { $(
        fn $method<E>(self $(, _: $scalar)?) -> Result<(), E> {
            Ok(())
        }
    )* };
}

impl<'de> Visitor<'de> for Measure<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    accept!(visit_unit() visit_none() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64));

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.add(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while map.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_may_repeat_little() {
        let repeated = |before: &str, anchored: &str| {
            check(format!("z: {before}\na: &a {anchored}\nb: [{}]", "*a,".repeat(5000)).as_bytes())
        };
        assert_eq!(repeated("1", "{keys: fleet/**}"), Ok(()));
        for before in ["1", "-1", "1.5", "~", "true", "!tag 1", "!!binary AA==", "{[1]: 2}"] {
            for anchored in [format!("[{}]", "0,".repeat(5000)), format!("!tag {}", "x".repeat(5000))] {
                assert!(repeated(before, &anchored).unwrap_err().contains("aliases"), "{before}");
            }
        }
    }

    #[test]
    fn a_number_that_stops_the_check_also_stops_the_parser() {
        for number in ["99999999999999999999", "-99999999999999999999"] {
            assert!(yaml_serde::from_str::<yaml_serde::Value>(number).is_err());
        }
    }

    #[test]
    fn deep_nesting_is_refused_and_other_faults_are_not() {
        assert!(check(&[b'['; MAX_BYTES]).unwrap_err().contains("brackets"));
        for document in [&b""[..], b"a: [", b"\xff", b"a: &a [*a]"] {
            assert_eq!(check(document), Ok(()));
        }
    }
}
