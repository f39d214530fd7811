//! Formats a JSON reply as aligned text. The text is valid YAML with the same content, so it can be saved,
//! edited and read back.

use serde_json::{Map, Value};

/// A longer cell, such as the definition of a ROS type, does not widen its column further.
const MAX_COLUMN: usize = 100;

type Fields = Map<String, Value>;

/// Formats a reply. At every level, the fields named in `order` come first and the others alphabetically.
pub(super) fn text(reply: &Value, order: &[&str]) -> String {
    match reply {
        Value::Object(fields) => lines(fields, order).join("\n"),
        other => inline(other, order),
    }
}

fn lines(fields: &Fields, order: &[&str]) -> Vec<String> {
    let width = fields.keys().map(|name| scalar(name).len() + 1).max().unwrap_or_default();
    let mut shown = Vec::new();
    for (name, value) in sorted(fields, order) {
        let label = format!("{}:", scalar(name));
        let nested = match value {
            Value::Object(fields) => lines(fields, order),
            Value::Array(items) => rows(items, order),
            _ => Vec::new(),
        };
        shown.push(if nested.is_empty() {
            format!("{label:width$} {}", inline(value, order))
        } else {
            label
        });
        shown.extend(nested.iter().map(|line| format!("  {line}")));
    }
    shown
}

/// Formats a list of maps as one row each, in aligned columns. Any other list has no rows.
fn rows(items: &[Value], order: &[&str]) -> Vec<String> {
    let rows: Option<Vec<_>> = items.iter().map(|item| Some(cells(item.as_object()?, order))).collect();
    let rows = rows.unwrap_or_default();
    let mut widths = vec![0; rows.iter().map(Vec::len).max().unwrap_or_default()];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().min(MAX_COLUMN).max(*width);
        }
    }
    let line = |row: &Vec<String>| {
        let padded =
            row.iter().zip(&widths).map(|(cell, width)| format!("{:1$}", format!("{cell}, "), width + 2));
        format!("- {{{}}}", padded.collect::<String>().trim_end_matches([',', ' ']))
    };
    rows.iter().map(line).collect()
}

fn cells(fields: &Fields, order: &[&str]) -> Vec<String> {
    let cell = |(name, value): (&String, &Value)| format!("{}: {}", scalar(name), inline(value, order));
    sorted(fields, order).into_iter().map(cell).collect()
}

fn inline(value: &Value, order: &[&str]) -> String {
    match value {
        Value::String(text) => scalar(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(|item| inline(item, order)).collect::<Vec<_>>().join(", "))
        }
        Value::Object(fields) => format!("{{{}}}", cells(fields, order).join(", ")),
        other => other.to_string(),
    }
}

/// Quotes a string unless YAML reads it back as the same string.
fn scalar(text: &str) -> String {
    let is_word = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./".contains(letter));
    let is_plain = is_word && yaml_serde::from_str::<Value>(text).is_ok_and(|read| read == text);
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}

fn sorted<'a>(fields: &'a Fields, order: &[&str]) -> Vec<(&'a String, &'a Value)> {
    let mut sorted: Vec<_> = fields.iter().collect();
    sorted.sort_by_key(|(name, _)| {
        (order.iter().position(|first| first == name).unwrap_or(order.len()), *name)
    });
    sorted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_and_columns_are_aligned() {
        let reply = json!({
            "name": "users", "partitions": 2, "limits": {}, "events": {"enabled": true, "age": "1d"},
            "shards": [{"serving": "a", "voters": ["a", "b"]}, {"serving": null, "voters": []}],
        });
        let expected = "\
name:       users
partitions: 2
events:
  age:     1d
  enabled: true
limits:     {}
shards:
  - {serving: a,    voters: [a, b]}
  - {serving: null, voters: []}";
        assert_eq!(text(&reply, &["name", "partitions"]), expected);
    }

    #[test]
    fn the_text_is_yaml_with_the_same_content() {
        for name in
            ["", "7", "007", "1e3", "0x1f", "true", "null", "-", "---", "-a", "a: b", "a, ", "#é\"\n", "/a"]
        {
            let reply =
                json!({"name": name, "indexes": [{"name": name, "path": name}, {}], "list": [name, {}]});
            let shown = text(&reply, &[]);
            assert_eq!(yaml_serde::from_str::<Value>(&shown).unwrap(), reply, "{shown}");
        }
    }
}
