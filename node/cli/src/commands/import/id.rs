//! Makes the ids of rows and JSON objects. Different values never give the same id, in one file or across files.

use std::borrow::Cow;

use odgm_shard_protocol::object::ObjectKey;

use super::record;
use crate::commands::arguments::Import;

/// Joins the parts of an id. It needs no escape in a URL or a shell, and is rare in names, dates and times.
const SEPARATOR: char = '~';

/// Where the ids come from.
#[derive(Debug)]
pub(super) struct Ids {
    /// The values of `--id`. Without any, the rows are numbered.
    pub(super) given: Vec<String>,
    pub(super) prefix: String,
}

impl Ids {
    /// Returns `None` if the input is an export, which has its own keys.
    pub(super) fn of(arguments: &Import) -> Option<Self> {
        let prefix = arguments.id_prefix.clone().unwrap_or_default();
        (arguments.id_from_row || !arguments.id.is_empty())
            .then(|| Ids { given: arguments.id.clone(), prefix })
    }

    /// Returns the names of the id's parts. `a,b` is two names, unless a column of that name exists.
    pub(super) fn names(&self, exists: impl Fn(&str) -> bool) -> Vec<&str> {
        let mut names = Vec::new();
        for given in &self.given {
            if given.contains(',') && !exists(given) {
                names.extend(given.split(',').map(str::trim));
            } else {
                names.push(given.as_str());
            }
        }
        names
    }

    /// Returns the key of a row from its number, which starts at 1, and its values for [`Ids::names`].
    pub(super) fn key(&self, number: u64, parts: &[Cow<'_, str>]) -> Result<ObjectKey, String> {
        let mut id = self.prefix.clone();
        match parts {
            [] => id.push_str(&number.to_string()),
            [only] => id.push_str(only),
            _ => {
                for part in parts {
                    part.chars().for_each(|next| push_escaped(&mut id, next));
                    id.push(SEPARATOR);
                }
                id.pop();
            }
        }
        record::key(&id, None)
    }
}

/// Percent-encodes the separator, the percent sign and what an id must not contain.
fn push_escaped(id: &mut String, next: char) {
    let is_forbidden = "/*$?#".contains(next) || next.is_control() || (next == '@' && id.is_empty());
    if is_forbidden || matches!(next, SEPARATOR | '%') {
        id.extend(next.to_string().bytes().map(|byte| format!("%{byte:02X}")));
    } else {
        id.push(next);
    }
}
