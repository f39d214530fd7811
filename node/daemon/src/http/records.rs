//! The keys of a list as JSON, in lines or in one array.

use std::fmt::Display;

use odgm_shard_client::Listed;
use odgm_shard_protocol::model::file::chunk_hash;
use odgm_shard_protocol::object::Partition;
use serde_json::{Value, json};

use super::preview::{self, Preview};
use super::target::{Objects, Parameters};
use crate::json;
use crate::topics::Decoded;

/// Decides which keys are shown, and how.
pub(super) struct KeyLines<'a> {
    pub(super) objects: &'a Objects,
    pub(super) parameters: &'a Parameters,
    pub(super) preview: Option<Preview>,
    pub(super) skips_chunks: bool,
}

/// Where some records are in a response.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) has_begun: bool,
    pub(super) is_last: bool,
}

impl KeyLines<'_> {
    pub(super) fn of(&self, partition: Partition, keys: Vec<Listed>) -> Vec<Value> {
        let Objects { collection, captured, .. } = self.objects;
        let parameters = self.parameters;
        let with_values = parameters.get("keys").is_none_or(|keys| keys != "1");
        let extent = preview::extent(self.preview, preview::MAX_MESSAGE_IN_JSON);
        let line = |mut listed: Listed| {
            let decoded = match with_values && !parameters.contains_key("of") {
                true => Decoded::replace(captured, &listed.key, &mut listed.found, extent),
                false => Decoded::Unchanged,
            };
            let cut = self.preview.map(|preview| preview.cut(&mut listed.found.value));
            let mut shown =
                json::found_json(collection, Some(partition), &listed.key, &listed.found, with_values);
            if parameters.contains_key("step") {
                shown["time"] = json!(json::step_time(&listed));
            } else if captured.is_series() {
                shown["time"] = json!(json::sample_time(&listed));
            }
            captured.named(&listed.key, decoded.annotate(preview::insert(cut, shown)))
        };
        let is_skipped = |listed: &Listed| self.skips_chunks && chunk_hash(&listed.key).is_some();
        keys.into_iter()
            .filter(|listed| captured.selects(&listed.key) && !is_skipped(listed))
            .map(line)
            .collect()
    }
}

/// Returns the text of the next records, and closes an array after the last.
pub(super) fn join(objects: &Objects, records: &[impl Display], place: Place) -> String {
    if !objects.is_array {
        return records.iter().map(|record| format!("{record}\n")).collect();
    }
    let before = |index| if place.has_begun || index > 0 { ",\n" } else { "[" };
    let mut text: String =
        records.iter().enumerate().map(|(index, record)| format!("{}{record}", before(index))).collect();
    if place.is_last {
        text.push_str(if place.has_begun || !records.is_empty() { "]\n" } else { "[]\n" });
    }
    text
}
