//! zenoh's own settings in one canonical form.
//!
//! zenoh accepts a key as nested maps, as a path (`transport/link/tls`), or as any mixture of the two, and
//! templates pass booleans and numbers in quotes. Everything that reads these settings, including the code that
//! passes them to zenoh, reads a [`ZenohSettings`], so no two readers can disagree.

use serde_json::{Map, Value};

/// The section whose keys belong to the user, and may contain slashes.
const FREE_FORM: &str = "metadata";

/// Settings as nested maps, whose values have the types that zenoh expects.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ZenohSettings {
    tree: Map<String, Value>,
    /// The first key that is ambiguous, and why.
    fault: Option<(String, &'static str)>,
}

impl ZenohSettings {
    /// Normalizes settings in any notation.
    pub fn new(given: &Map<String, Value>) -> Self {
        let mut settings = ZenohSettings::default();
        given.iter().for_each(|(key, value)| settings.add(&[], key, value));
        settings
    }

    /// Returns the value of `a/b/c`, unless it is unset or null.
    pub fn get(&self, key: &str) -> Option<&Value> {
        let mut steps = key.split('/');
        let first = self.tree.get(steps.next()?)?;
        steps.try_fold(first, |value, step| value.get(step)).filter(|value| !value.is_null())
    }

    /// Returns the value of a boolean key.
    pub fn flag(&self, key: &str) -> Option<bool> {
        self.get(key)?.as_bool()
    }

    /// Returns the nested maps.
    pub fn tree(&self) -> &Map<String, Value> {
        &self.tree
    }

    /// Returns a key that cannot be normalized, as `a/b/c`, and the reason.
    pub fn fault(&self) -> Option<(&str, &str)> {
        self.fault.as_ref().map(|(key, reason)| (key.as_str(), *reason))
    }

    fn add(&mut self, parent: &[&str], key: &str, value: &Value) {
        let steps = key.split('/').filter(|step| !step.is_empty());
        let path: Vec<&str> = parent.iter().copied().chain(steps).collect();
        match value {
            Value::Object(children) if !children.is_empty() && path != [FREE_FORM] => {
                children.iter().for_each(|(child, value)| self.add(&path, child, value));
            }
            _ => {
                let key = path.join("/");
                if let Err(reason) = typed(&key, value).and_then(|value| insert(&mut self.tree, &path, value))
                {
                    self.fault.get_or_insert((key, reason));
                }
            }
        }
    }
}

fn insert(mut map: &mut Map<String, Value>, path: &[&str], value: Value) -> Result<(), &'static str> {
    const TWICE: &str = "must not be given twice with different values";
    let (last, outer) = path.split_last().ok_or("must not have an empty key")?;
    for step in outer {
        map = map.entry(*step).or_insert_with(|| Map::new().into()).as_object_mut().ok_or(TWICE)?;
    }
    let is_empty_map = value.as_object().is_some_and(Map::is_empty);
    let present = map.entry(*last).or_insert_with(|| value.clone());
    if *present == value || is_empty_map && present.is_object() { Ok(()) } else { Err(TWICE) }
}

/// Returns the value as zenoh understands it. A value that zenoh rejects is returned unchanged.
fn typed(key: &str, value: &Value) -> Result<Value, &'static str> {
    let read_back = |value: &Value| {
        let mut config = zenoh::Config::default();
        config.insert_json5(key, &value.to_string()).ok()?;
        config.get_json(key).ok()
    };
    match value {
        Value::String(text) => match text.parse() {
            Ok(plain @ (Value::Bool(_) | Value::Number(_)))
                if read_back(value).is_none() && read_back(&plain).is_some() =>
            {
                Ok(plain)
            }
            _ => Ok(value.clone()),
        },
        // serde also fills the fields of a section from a list, by position.
        Value::Array(_) if read_back(value).is_some_and(|json| json.starts_with('{')) => {
            Err("must be a map of keys, not a list")
        }
        _ => Ok(value.clone()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(given: Value) -> ZenohSettings {
        ZenohSettings::new(given.as_object().unwrap())
    }

    #[test]
    fn every_notation_gives_the_same_settings() {
        let nested =
            json!({"transport": {"link": {"tls": {"enable_mtls": true, "listen_certificate": "1"}}}});
        for given in [
            json!({"transport/link/tls/enable_mtls": true, "transport/link/tls/listen_certificate": "1"}),
            json!({"/transport//link/": {"tls/enable_mtls": "true", "tls": {"listen_certificate": "1"}}}),
            json!({"transport": {"link/tls": {"enable_mtls": " true", "listen_certificate": "1"}}, "transport/link": {}}),
        ] {
            assert_eq!(settings(given), settings(nested.clone()));
        }
        assert_eq!(settings(nested).flag("transport/link/tls/enable_mtls"), Some(true));
        let free = json!({"metadata": {"a/b": "1"}});
        assert_eq!(Value::from(settings(free.clone()).tree), free);
    }

    #[test]
    fn ambiguous_settings_are_reported() {
        let key = "transport/link/tls/enable_mtls";
        for (given, expected) in [
            (json!({key: true, "transport": {"link": {"tls": {"enable_mtls": false}}}}), Some(key)),
            (json!({key: true, "transport": {"link": {"tls": {"enable_mtls": true}}}}), None),
            (json!({"transport/link/tls": []}), Some("transport/link/tls")),
        ] {
            assert_eq!(settings(given).fault().map(|(key, _)| key), expected);
        }
    }
}
