//! Which changes a file may make. One that deletes data or needs a repartition is left to a command.

use odgm_shard_protocol::quantity::{Period, Size};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::fields::{Fields, split};

/// A longer update, as with the definition of a ROS type, is not quoted in a remedy.
const MAX_PATCH_BYTES: usize = 1000;

/// Why a change is not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Repartition,
    Fixed,
    Deletes(&'static str),
    /// The captures change together, so that a replaced one does not just stop.
    OtherCapture,
    /// The file already differed when the cluster first saw it, or before a command.
    NotEdited,
    NoRule,
}

impl Obstacle {
    pub(super) fn of(path: &str, current: &Fields, to: &Value) -> Option<Obstacle> {
        let from = current.get(path);
        let deletes = |does: bool, what| does.then_some(Obstacle::Deletes(what));
        match split(path).map_or(("", path), |(list, _, name)| (list, name)) {
            ("", "partitions") => Some(Obstacle::Repartition),
            ("", "name" | "replication" | "storage" | "partition_by") => Some(Obstacle::Fixed),
            ("", "replicas") => deletes(is_lower(from, to, |count: u64| count), "replicas"),
            ("", "events.enabled") => deletes(*to == false, "the history"),
            ("", "events.retain.count") => deletes(is_lower(from, to, |count: u64| count), "history"),
            ("", "events.retain.bytes") => deletes(is_lower(from, to, Size::bytes), "history"),
            ("", "events.retain.age") => deletes(is_lower(from, to, Period::duration), "history"),
            ("", "tombstones.retain") => deletes(is_lower(from, to, Period::duration), "tombstones"),
            ("", "limits.bytes") => {
                let drops = current.paths().any(|path| path.ends_with("].drop_oldest"));
                deletes(drops && (from.is_null() || is_lower(from, to, Size::bytes)), "samples")
            }
            // A new series takes the existing entries for samples, and a removed one could return as a new one.
            ("capture", "series") => {
                deletes(from.is_null() || to.is_null() || is_lower(from, to, Period::duration), "samples")
            }
            ("capture", "drop_oldest") => deletes(*to == true, "samples"),
            ("", "limits.value_bytes" | "limits.objects" | "limits.writes_per_second")
            | ("indexes", "name" | "path" | "entry")
            | ("capture", "keys" | "object_chunks" | "strip_prefix" | "ttl" | "every" | "ros_type") => None,
            _ => Some(Obstacle::NoRule),
        }
    }

    /// Returns the reason, and what makes the change. `patch` is the body of an update that includes it.
    pub(super) fn explain(self, collection: &str, patch: &Value) -> (String, String) {
        // The escapes keep the text inside its quotes, for the shell and for the reader.
        let text = patch.to_string().replace('\'', "\\u0027").replace('`', "\\u0060");
        let update = match text.len() {
            ..MAX_PATCH_BYTES => {
                format!("Run `printf %s '{text}' | odgm collection update {collection} --file -`")
            }
            _ => format!(
                "Edit the output of `odgm collection describe {collection}`, and pass it to `odgm collection update`"
            ),
        };
        let (reason, remedy) = match self {
            Obstacle::Repartition => (
                "it needs a repartition".into(),
                format!("Run `odgm collection repartition {collection} {}`", patch["partitions"]),
            ),
            Obstacle::Fixed => (
                "it is fixed at creation".into(),
                "Copy the objects to a new collection with `odgm export` and `odgm import`".into(),
            ),
            Obstacle::Deletes(what) => (format!("it can delete {what}"), update),
            Obstacle::OtherCapture => ("another change of the captures is not applied".into(), update),
            Obstacle::NotEdited => ("the value of the collection may be newer".into(), update),
            Obstacle::NoRule => ("a file cannot change it".into(), update),
        };
        (reason, format!("{remedy}, or correct the file."))
    }
}

fn is_lower<T: DeserializeOwned, U: Ord>(from: &Value, to: &Value, amount: fn(T) -> U) -> bool {
    let [from, to] = [from, to].map(|value| T::deserialize(value).ok().map(amount));
    from.zip(to).is_some_and(|(from, to)| to < from)
}
