//! Size limits of zenoh's wire format, and the text form of encodings.
//!
//! zenoh writes the length of an encoding's schema in one byte and the length of a key in two (zenoh-codec
//! 1.10.2, `core/encoding.rs` and `core/wire_expr.rs`). A longer value makes the sending thread panic while
//! it holds the link, which leaves the link unusable. All other lengths have 32 bits or more, far above the
//! largest message. External input is therefore checked against these limits before it is stored, and nothing
//! that exceeds them is passed to zenoh.

use std::fmt::Write as _;

use zenoh::bytes::Encoding;

use crate::{Error, KeyExpr, Result};

/// Maximum length of an encoding's schema.
pub const SCHEMA_BYTES: usize = u8::MAX as usize;
/// Maximum length of a key.
pub const KEY_BYTES: usize = u16::MAX as usize;

/// The id of encodings that zenoh has no number for. Their name is the first part of the schema.
const CUSTOM: u16 = u16::MAX;
/// Prefix of a non-UTF-8 schema in hexadecimal form; [`NOT_TEXT_END`] is the suffix.
const NOT_TEXT: &str = "non-utf8(";
const NOT_TEXT_END: &str = ")";

/// Checks an encoding against zenoh's limit.
///
/// # Errors
/// [`Error::NotCarried`], with the length and the limit.
pub fn check_encoding(text: &str) -> Result<()> {
    // A schema is never longer than the text.
    if text.len() <= SCHEMA_BYTES {
        return Ok(());
    }
    let encoding = to_encoding(text);
    within("the schema of the encoding", encoding.schema().map_or(0, |schema| schema.len()), SCHEMA_BYTES)
}

/// Checks a key against zenoh's limit.
///
/// # Errors
/// As [`check_encoding`].
pub fn check_key(key: &str) -> Result<()> {
    within("the key", key.len(), KEY_BYTES)
}

/// Returns the encoding as a receiver sees it, with a schema that exceeds zenoh's limit truncated.
pub fn fitting_encoding(text: String) -> String {
    if text.len() <= SCHEMA_BYTES { text } else { encoding_text(&sent_encoding(&text)) }
}

fn within(what: &'static str, found: usize, limit: usize) -> Result<()> {
    if found <= limit { Ok(()) } else { Err(Error::NotCarried { what, found, limit }) }
}

/// Returns a clone of the key if it is within zenoh's limit.
pub(crate) fn carried(key: &KeyExpr<'static>) -> Result<KeyExpr<'static>> {
    check_key(key.as_str())?;
    Ok(key.clone())
}

/// Converts an encoding to text that [`to_encoding`] converts back. The format is zenoh's, except for
/// non-UTF-8 schemas. zenoh's default, used by messages without an encoding, becomes the empty string.
pub(crate) fn encoding_text(encoding: &Encoding) -> String {
    if *encoding == Encoding::ZENOH_BYTES {
        return String::new();
    }
    let Some(bytes) = encoding.schema().filter(|schema| std::str::from_utf8(schema).is_err()) else {
        return encoding.to_string();
    };
    let mut text = Encoding::new(encoding.id(), None).to_string();
    if !text.is_empty() {
        text.push(';');
    }
    text.push_str(NOT_TEXT);
    for byte in bytes.iter() {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
    }
    text + NOT_TEXT_END
}

/// Returns the encoding to send for a text; see [`fitting_encoding`].
pub(crate) fn sent_encoding(text: &str) -> Encoding {
    let encoding = to_encoding(text);
    let Some(schema) = encoding.schema().filter(|schema| schema.len() > SCHEMA_BYTES) else {
        return encoding;
    };
    let end = std::str::from_utf8(schema).map_or(SCHEMA_BYTES, |text| text.floor_char_boundary(SCHEMA_BYTES));
    Encoding::new(encoding.id(), schema.subslice(..end))
}

/// Parses the text form of an encoding.
fn to_encoding(text: &str) -> Encoding {
    if text.is_empty() {
        return Encoding::ZENOH_BYTES;
    }
    let (name, schema) = text.split_once(';').map_or((text, None), |(name, schema)| (name, Some(schema)));
    let (id, schema) = match id(name) {
        Some(id) => (id, schema),
        None => (CUSTOM, Some(text)),
    };
    let bytes = schema.map(|schema| not_text(schema).unwrap_or_else(|| schema.as_bytes().to_vec()));
    Encoding::new(id, bytes.map(Into::into))
}

/// Returns the id for a name that zenoh knows, or for `unknown(N)`, which is how zenoh displays the ids of
/// later versions.
fn id(name: &str) -> Option<u16> {
    let known = Encoding::from(name).id();
    if known != CUSTOM && !name.is_empty() {
        return Some(known);
    }
    let number = name.strip_prefix("unknown(")?.strip_suffix(')')?.parse().ok()?;
    (Encoding::new(number, None).to_string() == name).then_some(number)
}

fn not_text(schema: &str) -> Option<Vec<u8>> {
    let digits = schema.strip_prefix(NOT_TEXT)?.strip_suffix(NOT_TEXT_END)?;
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let bytes: Vec<u8> = digits.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
    // Valid UTF-8 means that the schema is literal text that only resembles the hexadecimal form.
    std::str::from_utf8(&bytes).is_err().then_some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use zenoh::internal::buffers::{HasReader, HasWriter};
    use zenoh_codec::{RCodec, WCodec, Zenoh080};
    use zenoh_protocol::core::{Encoding as Wire, WireExpr};

    use super::*;

    /// Round-trips an encoding through zenoh's codec. Returns `None` if it cannot be written.
    fn over_the_wire(encoding: &Encoding) -> Option<Encoding> {
        let mut bytes = Vec::new();
        Zenoh080::new().write(&mut bytes.writer(), &Wire::from(encoding.clone())).ok()?;
        let read: Wire = Zenoh080::new().read(&mut bytes.reader()).expect("the codec reads its own output");
        Some(read.into())
    }

    fn text() -> impl Strategy<Value = String> {
        let name = prop_oneof![
            Just("application/json".to_owned()),
            Just("zenoh/string".to_owned()),
            Just("unknown(4711)".to_owned()),
            Just("unknown(7)".to_owned()),
            Just("non-utf8(c328)".to_owned()),
            "[a-zü/]{0,12}",
        ];
        let schema = prop_oneof![3 => "[a-zü;=(]{0,8}", 2 => "[sü]{120,300}", 1 => "s{250,260}"];
        (name, prop::option::of(schema)).prop_map(|(name, schema)| match schema {
            Some(schema) => format!("{name};{schema}"),
            None => name,
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn admitted_data_arrives_unchanged_and_the_rest_is_truncated(text in text()) {
            let arrived = over_the_wire(&sent_encoding(&text)).expect("a sent encoding is writable");
            let arrived = encoding_text(&arrived);
            match check_encoding(&text) {
                Ok(()) => prop_assert_eq!(&arrived, &text),
                Err(error) => {
                    prop_assert!(over_the_wire(&to_encoding(&text)).is_none(), "rejected needlessly: {}", error);
                    prop_assert!(text.starts_with(&arrived));
                    prop_assert!(check_encoding(&arrived).is_ok());
                }
            }
            prop_assert_eq!(arrived, fitting_encoding(text));
        }

        #[test]
        fn any_client_encoding_round_trips_as_text(
            id in prop_oneof![0..60_u16, any::<u16>()],
            schema in prop::option::of(prop::collection::vec(any::<u8>(), 1..256)),
        ) {
            // An encoding needs a name or a schema.
            prop_assume!(id != CUSTOM || schema.is_some());
            let encoding = Encoding::new(id, schema.map(Into::into));
            let text = encoding_text(&encoding);
            prop_assert!(check_encoding(&text).is_ok());
            prop_assert_eq!(over_the_wire(&sent_encoding(&text)), Some(encoding));
        }
    }

    #[test]
    fn maximum_key_length_matches_the_codec_limit() {
        let written = |bytes: usize| {
            let key = "k".repeat(bytes);
            let written = Zenoh080::new().write(&mut Vec::new().writer(), &WireExpr::from(key.as_str()));
            (written.is_ok(), check_key(&key).is_ok())
        };
        assert_eq!([KEY_BYTES, KEY_BYTES + 1].map(written), [(true, true), (false, false)]);
    }
}
