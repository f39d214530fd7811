//! The tables of `docs/reference/configuration.md`, from the doc comment of each key.

use std::collections::BTreeMap;
use std::fmt::Write;

use odgm_node_daemon::config::Configuration;
use serde_json::Value;

use super::page::{check, root};

/// Source files that define the configuration types. If two types share a name, the first is used.
const SOURCES: [&str; 20] = [
    "node/daemon/src/config.rs",
    "node/daemon/src/config/client_port.rs",
    "node/daemon/src/config/http.rs",
    "node/daemon/src/config/storage.rs",
    "node/daemon/src/config/stored_files.rs",
    "node/daemon/src/config/sync.rs",
    "node/daemon/src/config/mirror.rs",
    "node/daemon/src/config/access.rs",
    "node/daemon/src/config/fixed_roles.rs",
    "node/mirror/src/sync/side.rs",
    "shard/state/src/cluster/capture/spec.rs",
    "shard/state/src/cluster/collection.rs",
    "shard/state/src/cluster/description.rs",
    "shard/state/src/cluster/limits.rs",
    "shard/state/src/cluster/replication.rs",
    "shard/state/src/cluster/tombstones.rs",
    "shard/server/src/replication/raft/options.rs",
    "storage/src/composite/options.rs",
    "storage/src/log/options.rs",
    "storage/src/snapshot/options.rs",
];

/// A field or a variant.
struct Part {
    name: String,
    kind: String,
    says: String,
}

/// Collects the public structs and enums of a file, with their fields and variants.
fn types_of(source: &str, into: &mut BTreeMap<String, Vec<Part>>) {
    let (mut says, mut open) = (Vec::new(), None);
    for line in source.lines() {
        let text = line.trim();
        if let Some(doc) = text.strip_prefix("/// ") {
            says.push(doc);
            continue;
        }
        if text.starts_with("#[") {
            continue;
        }
        let says = std::mem::take(&mut says).join(" ");
        let begun = text.strip_prefix("pub struct ").or_else(|| text.strip_prefix("pub enum "));
        if let Some(name) = begun.and_then(|begun| begun.strip_suffix(" {")) {
            open = (!into.contains_key(name)).then(|| name.to_owned());
            into.extend(open.clone().map(|name| (name, Vec::new())));
        } else if line == "}" {
            open = None;
        } else if let Some(parts) = open.as_ref().and_then(|open| into.get_mut(open)) {
            let part = text.trim_start_matches("pub ").trim_start_matches("r#").trim_end_matches(',');
            let (name, kind) = part.split_once(": ").unwrap_or((part, ""));
            parts.push(Part { name: name.to_owned(), kind: kind.to_owned(), says });
        }
    }
}

/// Returns the description without the default, which has its own column.
fn effect(says: &str) -> String {
    let is_default = |part: &str| part.starts_with("Default ") && !part.contains([',', ';']);
    let parts = says.trim_end_matches('.').split(". ").filter(|part| !is_default(part));
    parts.collect::<Vec<_>>().join(". ")
}

/// Converts a variant name to its configuration spelling: `AppendLog` becomes `append_log`.
fn as_written(variant: &str) -> String {
    let mut written = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !written.is_empty() {
            written.push('_');
        }
        written.extend(letter.to_lowercase());
    }
    written
}

fn shown(default: &Value) -> String {
    match default {
        Value::Null => "none".to_owned(),
        Value::String(text) if text.is_empty() => "none".to_owned(),
        Value::Array(list) if list.is_empty() => "none".to_owned(),
        Value::Object(map) if map.is_empty() => "none".to_owned(),
        Value::String(text) => format!("`{text}`"),
        other => format!("`{other}`"),
    }
}

/// Writes one row for each key below `path`.
fn rows(types: &BTreeMap<String, Vec<Part>>, path: &str, kind: &str, defaults: &Value, page: &mut String) {
    for part in &types[kind] {
        let (mut key, default) = (format!("{path}.{}", part.name), &defaults[&part.name]);
        let mut kind = part.kind.as_str();
        if let Some(inner) = kind.strip_prefix("BTreeMap<String, ") {
            (key, kind) = (key + ".NAME", &inner[..inner.len() - 1]);
        }
        let list = kind.strip_prefix("Vec<");
        let kind =
            list.or_else(|| kind.strip_prefix("Option<")).map_or(kind, |inner| inner.trim_end_matches('>'));
        let parts = types.get(kind).map_or(&[][..], Vec::as_slice);
        if parts.iter().any(|part| !part.kind.is_empty()) {
            let below = if list.is_some() { format!("{key}[]") } else { key };
            rows(types, &below, kind, default, page);
            continue;
        }
        let choices: Vec<_> = parts
            .iter()
            .map(|choice| {
                let first = choice.says.split(". ").next().unwrap_or_default().trim_end_matches('.');
                format!("`{}`: {first}", as_written(&choice.name))
            })
            .collect();
        let choices = if choices.is_empty() { String::new() } else { format!(". {}", choices.join(". ")) };
        writeln!(page, "| `{key}` | {} | {}{choices} |", shown(default), effect(&part.says)).unwrap();
    }
}

#[test]
fn the_configuration_page_matches_the_doc_comments() {
    let mut types = BTreeMap::new();
    for source in SOURCES {
        types_of(&std::fs::read_to_string(root().join(source)).unwrap(), &mut types);
    }
    // These are written inside other sections.
    types.get_mut("Configuration").unwrap().retain(|section| {
        !["captures", "collection_storage", "partition_by", "fixed_roles", "client_port"]
            .contains(&&*section.name)
    });
    let sections = types.get_mut("Configuration").unwrap();
    let of_storage: Vec<_> =
        sections.extract_if(.., |key| ["salvage", "memory_bytes"].contains(&&*key.name)).collect();
    types.get_mut("StorageOptions").unwrap().extend(of_storage);
    let of_zenoh = types.remove("ClientPortOptions").unwrap();
    types.get_mut("ZenohOptions").unwrap().extend(of_zenoh);
    let of_access = types.remove("FixedRoles").unwrap();
    types.get_mut("AccessOptions").unwrap().extend(of_access);
    let further =
        types.remove("CollectionDefinition").unwrap().into_iter().filter(|part| part.name != "spec");
    types.get_mut("CollectionSpec").unwrap().extend(further);
    let mut defaults = serde_json::to_value(Configuration::default()).unwrap();
    let any = "collections=[{name: any}]".parse().unwrap();
    let given = Configuration::load(None, [], &[any]).unwrap().config;
    defaults["collections"] = serde_json::to_value(&given.collections[0]).unwrap();
    defaults["collections"]["name"] = Value::Null;
    defaults["collections"]["storage"] = "disk".into();
    defaults["sync"] = serde_json::to_value(odgm_node_daemon::config::SyncOptions::default()).unwrap();
    defaults["mirror"] = serde_json::to_value(odgm_node_daemon::config::MirrorOptions::default()).unwrap();

    let mut tables = String::new();
    for section in &types["Configuration"] {
        let (list, kind) = match section.kind.strip_prefix("Vec<") {
            Some(kind) => ("[]", kind.trim_end_matches('>')),
            None => ("", section.kind.trim_start_matches("Option<").trim_end_matches('>')),
        };
        writeln!(tables, "## {}\n\n{}\n", section.name, section.says).unwrap();
        tables.push_str("| key | default | description |\n|---|---|---|\n");
        rows(&types, &format!("{}{list}", section.name), kind, &defaults[&section.name], &mut tables);
        tables.push('\n');
    }
    check("configuration.md", &tables);
}
