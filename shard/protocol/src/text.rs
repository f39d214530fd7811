//! Decodes text files: UTF-8 with or without a byte-order mark, or UTF-16 as written by Notepad and
//! PowerShell.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The error returned for bytes that are not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("is not valid {encoding} text in line {line}: save it as UTF-8")]
pub struct NoText {
    /// The line number, starting at 1.
    pub line: usize,
    /// The detected encoding.
    pub encoding: &'static str,
}

/// Decodes text and strips the byte-order mark.
///
/// # Errors
/// Reports the first line that cannot be decoded. Legacy code pages are not guessed.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NoText> {
    let encoding = detect(bytes);
    let text = encoding.decode_without_bom_handling_and_without_replacement(without_marks(bytes, encoding));
    // UTF-32 reads as UTF-16 with null characters.
    text.filter(|text| encoding == UTF_8 || !text.contains('\0')).ok_or_else(|| {
        let mut valid = String::with_capacity(2 * bytes.len() + 4);
        let mut decoder = encoding.new_decoder_with_bom_removal();
        let _ = decoder.decode_to_string_without_replacement(bytes, &mut valid, true);
        let before = valid.chars().take_while(|character| encoding == UTF_8 || *character != '\0');
        let line = 1 + before.filter(|character| *character == '\n').count();
        NoText { line, encoding: if encoding == UTF_8 { "UTF-8" } else { "UTF-16" } }
    })
}

/// Returns the encoding of a file that starts with these bytes: UTF-16 in either byte order, or else UTF-8.
pub fn detect(head: &[u8]) -> &'static Encoding {
    // Without a byte-order mark, assume that the input starts with an ASCII character.
    match head {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => UTF_16LE,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => UTF_16BE,
        _ => UTF_8,
    }
}

/// A tool that converts a file may add a mark before the existing one.
fn without_marks<'a>(mut bytes: &'a [u8], encoding: &Encoding) -> &'a [u8] {
    while let Some((_, mark)) = Encoding::for_bom(bytes).filter(|(marked, _)| *marked == encoding) {
        bytes = &bytes[mark..];
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf_16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_is_read_in_every_common_editor_format() {
        let text = "name: ü 😀\r\nzone: b\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf_16_of(&marked, u16::to_le_bytes),
            utf_16_of(&marked, u16::to_be_bytes),
            utf_16_of(&format!("\u{feff}{marked}"), u16::to_le_bytes),
            utf_16_of(text, u16::to_le_bytes),
            utf_16_of(text, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"7").unwrap(), "7");
    }

    #[test]
    fn invalid_text_is_rejected_with_its_line() {
        let mut cut = utf_16_of("\u{feff}a\nb", u16::to_le_bytes);
        cut.pop();
        let utf_32: Vec<u8> = "\u{feff}a".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for (bytes, line, encoding) in [
            (&b"name: a\nzone: caf\xe9\n"[..], 2, "UTF-8"),
            (&cut, 2, "UTF-16"),
            (b"\xff\xfea\0\n\0\0\xd8b\0", 2, "UTF-16"),
            (&utf_32, 1, "UTF-16"),
        ] {
            assert_eq!(decode(bytes), Err(NoText { line, encoding }), "{bytes:?}");
        }
    }
}
