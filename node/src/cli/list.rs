//! `odgm list`.

use odgm_shard::client::{self, Find, GridClient, Selected};
use serde_json::json;

use super::arguments::{Consistency, List, PatternArgument};
use crate::output::{self, Failure, Format};

/// Keys per page of a list.
const PAGE: usize = 500;

pub(super) async fn list(client: &GridClient, format: Format, list: List) -> Result<(), Failure> {
    let chunks = match (&list.pattern.pattern, list.pattern.key()) {
        (None, _) => "*".to_owned(),
        // An object: its value and its entries.
        (Some(object), Some(key)) if key.key.entry.is_none() => format!("{object}/**"),
        (Some(pattern), _) => pattern.clone(),
    };
    let collection = &list.pattern.collection;
    let mut what = selected(&list.pattern, chunks, list.cons);
    if let Some(key) = list.pattern.key() {
        what.partition = Some(client.partition(collection, &key.key.object).await?);
    }
    what.values = list.values;
    what.find = list.index.map(|index| Find { index, eq: list.eq, ge: list.ge, lt: list.lt });
    what.page = list.limit.unwrap_or(PAGE).clamp(1, PAGE);
    if list.count {
        let count = client.count(what).await?;
        let shown = match format {
            Format::Text => count.to_string(),
            Format::Json => json!({"count": count}).to_string(),
        };
        return Ok(output::line(shown)?);
    }
    let mut left = list.limit.unwrap_or(usize::MAX);
    let mut shown = 0;
    let mut lister = client.list(what);
    while left > 0 {
        let Some(page) = lister.next_page().await? else { break };
        for listed in page.objects.iter().take(left) {
            match format {
                Format::Text => output::line(output::listed_line(collection, listed, list.values))?,
                Format::Json => {
                    let partition = Some(page.partition);
                    let object =
                        output::found_json(collection, partition, &listed.key, &listed.found, list.values);
                    output::raw(if shown == 0 { b"[\n" } else { b",\n" })?;
                    output::raw(object.to_string().as_bytes())?;
                }
            }
            shown += 1;
        }
        left = left.saturating_sub(page.objects.len());
    }
    if format == Format::Json {
        output::line(if shown == 0 { "[]" } else { "\n]" })?;
    }
    Ok(())
}

pub(super) fn selected(pattern: &PatternArgument, chunks: String, cons: Option<Consistency>) -> Selected {
    Selected {
        collection: pattern.collection.clone(),
        pattern: chunks,
        partition: None,
        values: false,
        consistency: consistency(cons),
        page: PAGE,
        find: None,
    }
}

pub(super) fn consistency(given: Option<Consistency>) -> client::Consistency {
    match given {
        None => client::Consistency::Strongest,
        Some(Consistency::Linearizable) => client::Consistency::Linearizable,
        Some(Consistency::Local) => client::Consistency::Local,
    }
}
