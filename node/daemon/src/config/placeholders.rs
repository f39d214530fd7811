//! Expands `${NAME}` in the values of a layer, and a leading `~/` in its paths. No message shows a variable's value.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use figment::value::Value;

use super::error::at;

/// The ends of the keys whose values are paths.
const PATHS: [&str; 6] = ["_file", "_dir", "cert", "_certificate", ".key", "_private_key"];
/// The ends of the keys whose values may contain any text. They are expanded only as a whole.
const FREE_TEXTS: [&str; 3] = ["password", "definition", ".path"];
const SHORTEST_SECRET: usize = 6;

/// Converts the text of a variable to the type of the key.
pub(super) type Convert<'a> = &'a dyn Fn(&[String], &str) -> Value;

pub(super) struct Placeholders {
    variables: BTreeMap<String, String>,
    /// The names that were expanded.
    pub(super) used: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
    pub(super) expansions: Expansions,
}

/// What the placeholders were replaced with, so that errors can show them as they were written.
#[derive(Default)]
pub(super) struct Expansions(Vec<Expansion>);

struct Expansion {
    path: Vec<String>,
    written: String,
    value: Value,
}

impl Expansions {
    /// Returns the value at a path with its placeholders. A later layer may have replaced or moved them.
    pub(super) fn restore(&self, path: &[String], value: &Value) -> Value {
        let is_source = |it: &&Expansion| {
            path.strip_prefix(it.path.as_slice()).and_then(|below| at(&it.value, below)) == Some(value)
                || (it.value == *value && value.as_str().is_some())
        };
        let inner = |name: String, value: &Value| self.restore(&[path, &[name]].concat(), value);
        match (self.0.iter().rfind(is_source), value) {
            (Some(expansion), _) => expansion.written.as_str().into(),
            (None, Value::Dict(tag, fields)) => Value::Dict(
                *tag,
                fields.iter().map(|(name, it)| (name.clone(), inner(name.clone(), it))).collect(),
            ),
            (None, Value::Array(tag, items)) => Value::Array(
                *tag,
                items.iter().enumerate().map(|(number, it)| inner(number.to_string(), it)).collect(),
            ),
            (None, _) => value.clone(),
        }
    }

    /// Replaces the expanded texts in a message. A short one counts only in quotes, because it may be part of a word.
    pub(super) fn conceal(&self, mut message: String) -> String {
        for Expansion { written, value, .. } in &self.0 {
            let texts = value
                .as_array()
                .unwrap_or_else(|| std::slice::from_ref(value))
                .iter()
                .filter_map(Value::as_str);
            for text in texts {
                message = message.replace(&format!("{text:?}"), &format!("{written:?}"));
                if text.len() >= SHORTEST_SECRET {
                    message = message.replace(text, written);
                }
            }
        }
        message
    }
}

impl Placeholders {
    pub(super) fn new(variables: &[(String, String)]) -> Self {
        Placeholders {
            variables: variables.iter().cloned().collect(),
            used: BTreeSet::new(),
            warnings: Vec::new(),
            expansions: Expansions::default(),
        }
    }

    /// Fails with the path of a value and its problem.
    pub(super) fn expand(
        &mut self,
        path: &[String],
        value: &mut Value,
        convert: Convert<'_>,
    ) -> Result<(), (Vec<String>, String)> {
        let mut inner =
            |name: String, value: &mut Value| self.expand(&[path, &[name]].concat(), value, convert);
        match value {
            Value::Dict(_, fields) => {
                fields.iter_mut().try_for_each(|(name, value)| inner(name.clone(), value))
            }
            Value::Array(_, items) => {
                items.iter_mut().enumerate().try_for_each(|(at, value)| inner(at.to_string(), value))
            }
            Value::String(_, text) if text.contains("${") || text.starts_with('~') => {
                let written = std::mem::take(text);
                *value =
                    self.expand_text(path, &written, convert).map_err(|problem| (path.to_vec(), problem))?;
                if written.contains("${") {
                    self.expansions.0.push(Expansion { path: path.to_vec(), written, value: value.clone() });
                }
                Ok(())
            }
            Value::String(_, text)
                if path.last().is_some_and(|name| name == "password") && is_variable(text) =>
            {
                let key = path.join(".");
                self.warnings
                    .push(format!("{key} is taken literally; write ${{NAME}} for an environment variable"));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn expand_text(&mut self, path: &[String], text: &str, convert: Convert<'_>) -> Result<Value, String> {
        let key = path.join(".");
        let is_path = PATHS.iter().any(|end| key.ends_with(end));
        let is_home = |text: &str| is_path && (text == "~" || text.starts_with("~/"));
        if is_path && (is_home(text) || text.contains("${")) && has_content(Path::new(text)) {
            self.warnings.push(format!("{key} is not expanded, because a path with the literal name {text:?} exists; stop the node, and move it"));
            return Ok(text.into());
        }
        let is_whole = text.starts_with("${") && text.find('}') == Some(text.len() - 1);
        let is_free = FREE_TEXTS.iter().any(|end| key.ends_with(end));
        if !is_whole && key.ends_with("password") && text.contains("${") {
            self.warnings.push(format!("{key} is taken literally, because it has text beside a placeholder"));
        }
        let expanded = if is_whole || !is_free { self.substitute(text)? } else { text.to_owned() };
        // Later errors quote the path, which may be the secret itself.
        let directory = Path::new(&expanded).parent().filter(|directory| directory.parent().is_some());
        let is_plausible = expanded.starts_with("~/") || directory.is_some_and(Path::exists);
        if is_whole && is_path && !key.ends_with("_dir") && !is_plausible && !Path::new(&expanded).exists() {
            return Err(format!("must be a path, but {text} names no file"));
        }
        Ok(if is_home(&expanded) {
            format!("{}{}", self.variable("HOME")?, &expanded[1..]).into()
        } else if is_whole && !is_free && !is_path {
            convert(path, &expanded)
        } else {
            expanded.into()
        })
    }

    fn substitute(&mut self, mut text: &str) -> Result<String, String> {
        let mut expanded = String::new();
        while let Some((before, (name, after))) =
            text.split_once("${").and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
        {
            text = after;
            if before.ends_with('$') {
                expanded.extend([before, "{", name, "}"]);
                continue;
            }
            if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
            {
                return Err("has a placeholder that is not of the form ${NAME}; write $${ for a literal ${"
                    .to_owned());
            }
            expanded.extend([before, self.variable(name)?]);
        }
        Ok(expanded + text)
    }

    /// An empty value could turn off a token or a secret.
    fn variable(&mut self, name: &str) -> Result<&str, String> {
        self.used.insert(name.to_owned());
        let value = self.variables.get(name).filter(|value| !value.is_empty());
        value
            .map(String::as_str)
            .ok_or_else(|| format!("needs the environment variable {name}, which is unset or empty"))
    }
}

/// Returns whether a text is `$NAME`, as in a shell.
fn is_variable(text: &str) -> bool {
    text.strip_prefix('$')
        .is_some_and(|name| name.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_'))
}

/// Earlier versions took paths literally, and their data must not be left behind.
fn has_content(path: &Path) -> bool {
    path.read_dir().map_or_else(|_| path.exists(), |mut entries| entries.next().is_some())
}
