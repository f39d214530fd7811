//! Filters as people type them, on the command line and in the console. Text that looks like a further condition
//! is never taken as part of a value, because the filter would then silently match nothing.

use std::str::FromStr;

use serde_json::Value;
use serde_json::value::RawValue;

use super::{Comparison, Filter, Operator, check_size};

/// The symbols of the operators in text. No symbol follows one of its prefixes.
const SYMBOLS: [(Operator, &str); 7] = [
    (Operator::Eq, "=="),
    (Operator::Ne, "!="),
    (Operator::Le, "<="),
    (Operator::Ge, ">="),
    (Operator::Eq, "="),
    (Operator::Lt, "<"),
    (Operator::Gt, ">"),
];

const SIGNS: [char; 4] = ['=', '!', '<', '>'];
const SYNTAX: &str = "expected POINTER OPERATOR VALUE with one of = != < <= > >=, such as '/battery < 20'";
const UNJOINED: &str = "join conditions with 'and', or put the whole value in quotes";
const NO_OR: &str = "'or' is not supported; if it is part of the value, put the value in quotes";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Connective {
    And,
    Or,
}

impl Filter {
    /// Parses conditions that are joined by `and` or `&&`, such as `/battery < 20 and /status = 'idle'`.
    ///
    /// # Errors
    /// Returns a message that names the condition and states what is allowed.
    pub fn from_text(text: &str) -> Result<Self, String> {
        check_size(text)?;
        let (mut filter, mut rest) = (Filter::default(), Some(text.trim()));
        while let Some(text) = rest {
            let number = filter.conditions().len() + 1;
            let (first, others) =
                condition(text).map_err(|problem| format!("condition {number}: {problem}"))?;
            (filter, rest) = (filter.and(first)?, others);
        }
        Ok(filter)
    }
}

/// Parses one condition, such as `/battery < 20` or `/status = idle`. The value is JSON, or else literal text. A
/// pointer that contains `=`, `!`, `<` or `>` is written as a JSON string.
impl FromStr for Comparison {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (pointer, operator, value) = head(text.trim()).ok_or(SYNTAX)?;
        Comparison::new(&pointer, operator, &to_json(value))
    }
}

/// Returns the first condition, and the text of the others.
fn condition(text: &str) -> Result<(Comparison, Option<&str>), String> {
    let (pointer, operator, rest) = head(text).ok_or(SYNTAX)?;
    let (json, rest) = value(rest)?;
    let first = Comparison::new(&pointer, operator, &json)?;
    match connective(rest) {
        Some((Connective::And, others)) => Ok((first, Some(others))),
        Some((Connective::Or, _)) => Err(NO_OR.to_owned()),
        None if rest.is_empty() => Ok((first, None)),
        None => Err(UNJOINED.to_owned()),
    }
}

/// Returns the pointer, the operator, and the text from the value on.
fn head(text: &str) -> Option<(String, Operator, &str)> {
    let (pointer, rest) = if text.starts_with('"') {
        json_string(text)?
    } else {
        let (pointer, rest) = text.split_at(text.find(SIGNS)?);
        (pointer.trim_end().to_owned(), rest)
    };
    let split = |(operator, symbol): &(Operator, &str)| {
        Some((*operator, rest.trim_start().strip_prefix(symbol)?.trim_start()))
    };
    let (operator, value) = SYMBOLS.iter().find_map(split)?;
    (!value.is_empty() && !value.starts_with(SIGNS)).then_some((pointer, operator, value))
}

/// Returns the value as JSON, and the text after it.
fn value(text: &str) -> Result<(String, &str), &'static str> {
    if text.starts_with('"') {
        let (string, rest) = json_string(text).ok_or("a value in double quotes must be a JSON string")?;
        return Ok((Value::from(string).to_string(), rest));
    }
    if let Some(quoted) = text.strip_prefix('\'') {
        let (string, rest) = quoted.split_once('\'').ok_or("the closing quote is missing")?;
        return Ok((Value::from(string).to_string(), rest));
    }
    // `salt and pepper` and `trick or treat` are single values.
    let end = connectives(text).find(|(at, _, rest)| {
        let next = connectives(rest).next().map_or(*rest, |(end, ..)| &rest[..end]);
        let is_condition = next.is_empty() || next.starts_with('/') || next.contains(SIGNS);
        is_condition || is_json(&text[..*at])
    });
    let (bare, rest) = text.split_at(end.map_or(text.len(), |(at, ..)| at));
    let before_sign = &bare[..bare.rfind(SIGNS).unwrap_or_default()];
    let has_pointer = [" /", ",/", ";/", "&/"].iter().any(|start| before_sign.contains(start));
    match bare {
        "" => Err(SYNTAX),
        _ if has_pointer => Err(UNJOINED),
        _ => Ok((to_json(bare), rest)),
    }
}

/// Returns the position of each connective, its kind, and the text after it.
fn connectives(text: &str) -> impl Iterator<Item = (usize, Connective, &str)> {
    let starts = text.match_indices(|it: char| it.is_whitespace() || it == '&' || it == '|');
    starts
        .filter(|(at, _)| !text[..*at].ends_with(char::is_whitespace))
        .filter_map(|(at, _)| connective(&text[at..]).map(|(kind, rest)| (at, kind, rest)))
}

/// Returns the connective at the start of `text`, and the text after it.
fn connective(text: &str) -> Option<(Connective, &str)> {
    let text = text.trim_start();
    let (word, after) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    [(Connective::And, "&&", "and"), (Connective::Or, "||", "or")].into_iter().find_map(
        |(kind, symbol, name)| {
            let rest =
                text.strip_prefix(symbol).or_else(|| word.eq_ignore_ascii_case(name).then_some(after))?;
            Some((kind, rest.trim_start()))
        },
    )
}

/// Returns the JSON string at the start of `text`, and the text after it.
fn json_string(text: &str) -> Option<(String, &str)> {
    let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
    Some((strings.next()?.ok()?, &text[strings.byte_offset()..]))
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

fn to_json(value: &str) -> String {
    if is_json(value) { value.to_owned() } else { Value::from(value).to_string() }
}
