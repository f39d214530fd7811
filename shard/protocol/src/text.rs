//! Decodes text files: UTF-8 with or without a byte-order mark, or UTF-16 as written by Notepad and
//! PowerShell.

use std::borrow::Cow;

const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";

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
    let unit: Option<fn([u8; 2]) -> u16> = match bytes {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        // Without a byte-order mark, assume that the input starts with an ASCII character.
        [1..=255, 0, ..] => Some(u16::from_le_bytes),
        [0, 1..=255, ..] => Some(u16::from_be_bytes),
        _ => None,
    };
    if let Some(unit) = unit {
        return utf_16(bytes, unit).map(Cow::Owned);
    }
    let bytes = bytes.strip_prefix(UTF_8_MARK).unwrap_or(bytes);
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        NoText { line: 1 + before.iter().filter(|byte| **byte == b'\n').count(), encoding: "UTF-8" }
    })
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NoText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(bytes.len() / 2);
    let broken = |text: &str| NoText { line: 1 + text.matches('\n').count(), encoding: "UTF-16" };
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        match character {
            Ok('\u{feff}') if text.is_empty() => {}
            Ok(character) if character != '\0' => text.push(character),
            _ => return Err(broken(&text)),
        }
    }
    if rest.is_empty() { Ok(text) } else { Err(broken(&text)) }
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
