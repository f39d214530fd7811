//! Terminal output and prompts. Terminals interpret control characters, so control characters in data are
//! escaped.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{BufRead, IsTerminal, Write};

/// Returns the bytes to write to a stream. If it is a terminal, control characters are escaped (`\u001b`, as
/// in JSON).
pub(crate) fn escaped_for<'a>(bytes: &'a [u8], stream: &impl IsTerminal) -> Cow<'a, [u8]> {
    if stream.is_terminal() { escape(bytes) } else { Cow::Borrowed(bytes) }
}

fn escape(bytes: &[u8]) -> Cow<'_, [u8]> {
    if std::str::from_utf8(bytes).is_ok_and(|text| !text.chars().any(is_control)) {
        return Cow::Borrowed(bytes);
    }
    let mut text = String::with_capacity(bytes.len() + 16);
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match character {
                '\r' => text.write_str("\\r"),
                control if is_control(control) => write!(text, "\\u{:04x}", u32::from(control)),
                other => text.write_char(other),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    Cow::Owned(text.into_bytes())
}

/// Whether this is a control character or changes the text direction.
fn is_control(character: char) -> bool {
    let is_plain_control = character.is_control() && !matches!(character, '\n' | '\t');
    is_plain_control || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Prompts the user for confirmation. Without a terminal the answer is yes, because a script confirms by
/// issuing the command.
///
/// # Errors
/// Fails on a terminal I/O error.
pub(crate) fn agreed(question: &str) -> std::io::Result<bool> {
    let (stdin, stdout, mut stderr) = (std::io::stdin(), std::io::stdout(), std::io::stderr());
    if !stdin.is_terminal() || !(stdout.is_terminal() || stderr.is_terminal()) {
        return Ok(true);
    }
    let question = format!("{question} [y/N] ");
    if stderr.is_terminal() {
        stderr.write_all(question.as_bytes())?;
    } else {
        stdout.lock().write_all(question.as_bytes())?;
        stdout.lock().flush()?;
    }
    let mut answer = String::new();
    stdin.lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped_and_text_is_unchanged() {
        for (given, expected) in [
            ("a\u{1b}[31mred\u{7}".as_bytes(), "a\\u001b[31mred\\u0007"),
            ("\u{9b}2J \u{7f}".as_bytes(), "\\u009b2J \\u007f"),
            ("over\rwritten\r\n".as_bytes(), "over\\rwritten\\r\n"),
            ("\u{202e}txt.exe".as_bytes(), "\\u202etxt.exe"),
            (b"caf\xe9 \xff".as_slice(), "caf\\xe9 \\xff"),
            ("é\t日本 😀 שלום\n".as_bytes(), "é\t日本 😀 שלום\n"),
        ] {
            assert_eq!(String::from_utf8_lossy(&escape(given)), expected);
        }
    }

    #[test]
    fn file_receives_the_raw_bytes() {
        let file = tempfile::tempfile().unwrap();
        assert_eq!(*escaped_for(b"\x1b[2J\xff", &file), *b"\x1b[2J\xff");
    }
}
