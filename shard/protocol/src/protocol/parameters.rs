//! Request parameters and their value types. The syntax is `a=1;b=2`, with literal names and percent-encoded
//! UTF-8 values.
//!
//! Duplicate and unknown names are rejected. So are invalid values, with a message that states what is
//! allowed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cause::Cause;
use super::refusal::{Refusal, too_large};

/// Added by zenoh for getters that accept replies on any key. Ignored, because our replies always match the
/// query.
const ANY_KEY: &str = "_anyke";
/// Maximum value of the `timeout` parameter.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum size of all parameters of a request. Decoded parameters take many times the size of their text.
const MAX_BYTES: usize = 1 << 20;

/// Decodes all parameters.
///
/// # Errors
/// `INVALID_PARAMETER` for a duplicate or missing name, and for a value that is not percent-encoded UTF-8.
/// `TOO_LARGE` for more than 1 MiB.
pub fn pairs(parameters: &str) -> Result<BTreeMap<String, String>, Refusal> {
    if parameters.len() > MAX_BYTES {
        return Err(too_large("the text of the parameters", parameters.len() as u64, MAX_BYTES as u64));
    }
    let mut pairs = BTreeMap::new();
    for pair in parameters.split(';').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if name == ANY_KEY {
            continue;
        }
        if name.is_empty() {
            return Err(Refusal::parameter("a parameter has no name"));
        }
        let decoded = percent_decode(value).ok_or_else(|| {
            Refusal::parameter(format!("the value of {} is not percent-encoded UTF-8", shown(name)))
        })?;
        if pairs.insert(name.to_owned(), decoded).is_some() {
            return Err(Refusal::parameter(format!("parameter {} is given twice", shown(name))));
        }
    }
    Ok(pairs)
}

/// Joins `name=value` pairs into a parameter string, percent-encoding the values.
pub fn join<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let encode = |(name, value): (&str, String)| format!("{name}={}", percent_encode(&value));
    pairs.into_iter().map(encode).collect::<Vec<_>>().join(";")
}

/// Decodes `%XX` escapes; returns `None` if an escape is malformed or the result is not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, behind)) = rest.split_first() {
        rest = behind;
        if byte != b'%' {
            bytes.push(byte);
            continue;
        }
        let (high, low) = (hex_digit(*rest.first()?)?, hex_digit(*rest.get(1)?)?);
        bytes.push(high << 4 | low);
        rest = &rest[2..];
    }
    String::from_utf8(bytes).ok()
}

/// Encodes everything but letters, digits and `-_.~` as `%XX`.
pub fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~') {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

fn hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

/// Converts to milliseconds. Parsed durations are whole milliseconds and at most a quarter of `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Quotes and truncates a name or value for an error message.
pub fn shown(text: &str) -> String {
    let cut: String = text.chars().take(64).collect();
    format!("{cut:?}")
}

/// The parameters of one request, consumed one by one; any that remain are unknown.
pub(crate) struct ParameterParser {
    left: BTreeMap<String, String>,
    asked: Vec<&'static str>,
}

impl ParameterParser {
    pub(crate) fn new(parameters: &str) -> Result<Self, Refusal> {
        Ok(ParameterParser { left: pairs(parameters)?, asked: Vec::new() })
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Option<String> {
        self.asked.push(name);
        self.left.remove(name)
    }

    pub(crate) fn flag(&mut self, name: &'static str) -> Result<bool, Refusal> {
        match self.text(name).as_deref() {
            None | Some("0") => Ok(false),
            Some("1") => Ok(true),
            Some(other) => Err(bad(name, other, "1 or 0")),
        }
    }

    pub(crate) fn number(&mut self, name: &'static str) -> Result<Option<u64>, Refusal> {
        let allowed = "a decimal number from 0 to 18446744073709551615";
        self.parsed(name, allowed, |text| decimal(text)?.parse().ok())
    }

    pub(crate) fn positive(&mut self, name: &'static str) -> Result<Option<u64>, Refusal> {
        let allowed = "a decimal number from 1 to 18446744073709551615";
        self.parsed(name, allowed, |text| decimal(text)?.parse().ok().filter(|number| *number > 0))
    }

    pub(crate) fn duration(&mut self, name: &'static str) -> Result<Option<Duration>, Refusal> {
        self.parsed(name, DURATION, duration)
    }

    pub(crate) fn timeout(&mut self) -> Result<Option<Duration>, Refusal> {
        let fits = |text: &str| duration(text).filter(|timeout| *timeout <= MAX_TIMEOUT);
        self.parsed("timeout", "a duration from 1ms to 1h such as 100ms, 2s", fits)
    }

    pub(crate) fn parsed<T>(
        &mut self,
        name: &'static str,
        allowed: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        let Some(text) = self.text(name) else { return Ok(None) };
        parse(&text).map(Some).ok_or_else(|| bad(name, &text, allowed))
    }

    /// Encodes the parameters that were not consumed, and one more.
    pub(crate) fn rest<'a>(&'a self, more: Option<(&'a str, String)>) -> String {
        join(self.left.iter().map(|(name, value)| (name.as_str(), value.clone())).chain(more))
    }

    /// Rejects any parameter that was not consumed.
    pub(crate) fn finish(self, of: &str) -> Result<(), Refusal> {
        match self.left.keys().next() {
            None => Ok(()),
            Some(unknown) => Err(Refusal::unknown(format!(
                "{} for {of}, expected one of {}",
                Cause::UnknownParameter(unknown),
                self.asked.join(", ")
            ))),
        }
    }
}

/// Description of the duration syntax for error messages.
pub(crate) const DURATION: &str = "a duration above 0 such as 100ms, 30s, 5m, 2h, 7d";

fn bad(name: &str, value: &str, allowed: &str) -> Refusal {
    Refusal::parameter(format!("invalid parameter {name}={}, expected {allowed}", shown(value)))
}

fn decimal(text: &str) -> Option<&str> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then_some(text)
}

/// Parses a positive duration: `100ms`, `30s`, `5m`, `2h`, `7d`.
pub fn duration(text: &str) -> Option<Duration> {
    let unit_at = text.find(|c: char| !c.is_ascii_digit())?;
    let number: u64 = text[..unit_at].parse().ok()?;
    let unit_ms: u64 = match &text[unit_at..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    // Bounded so that adding it to a wall-clock time cannot overflow.
    let ms = number.checked_mul(unit_ms).filter(|ms| (1..=u64::MAX / 4).contains(ms))?;
    Some(Duration::from_millis(ms))
}

/// Parses the time to live of a touch, in milliseconds: a duration, or `none`.
pub(crate) fn ttl_or_none(text: &str) -> Option<Option<u64>> {
    if text == "none" { Some(None) } else { duration(text).map(|ttl| Some(millis(ttl))) }
}

/// Formats the time to live of a touch.
pub(crate) fn ttl_or_none_text(ttl_ms: Option<u64>) -> String {
    ttl_ms.map_or_else(|| "none".to_owned(), |ttl| format!("{ttl}ms"))
}

/// Formats a duration as a parameter value.
pub fn duration_text(duration: Duration) -> String {
    format!("{}ms", duration.as_millis().max(1))
}

/// Parses an incarnation.
pub fn hex_16(text: &str) -> Option<[u8; 16]> {
    let fits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = fits.then(|| u128::from_str_radix(text, 16).ok())??;
    Some(number.to_be_bytes())
}
