//! `odgm list`.

use futures_util::future::try_join_all;
use odgm_node_daemon::json::sample_time;
use odgm_node_daemon::topics::Decoded;
use odgm_shard_client::{self as client, ClientError, Find, GridClient, Listed, Lister, Selected, Totals};
use odgm_shard_protocol::model::file::{chunk_hash, chunk_pattern};
use odgm_shard_protocol::object::CollectionName;

use super::arguments::{Consistency, List, PatternArgument};
use super::messages;
use crate::output::{self, Failure, Format};

/// Keys per page of a list.
const PAGE: usize = 500;

/// A builder method that requests an aggregate.
type Aggregate = fn(Lister<'static>, &str) -> Lister<'static>;

pub(super) async fn list(client: &GridClient, format: Format, list: List) -> Result<(), Failure> {
    let names = &list.pattern.names;
    let reads_fields =
        !list.conditions.is_empty() || [&list.sum, &list.min, &list.max].into_iter().any(Option::is_some);
    let chunks = match (&list.pattern.pattern, list.pattern.key()) {
        (None, _) if reads_fields && names.has_types() && names.is_series() => "*/*".to_owned(),
        (None, _) => "*".to_owned(),
        // An object: its value and its entries.
        (Some(object), Some(key)) if key.key.entry.is_none() => format!("{object}/**"),
        (Some(pattern), _) => pattern.clone(),
    };
    let collection = &list.pattern.collection;
    let is_total = list.is_total();
    if is_total && list.pattern.captured.is_some() {
        let hint = "totals do not match the own names of captured keys: select their objects, such as 'fleet/robot7%2F$*'";
        list.pattern.check_parts().map_err(|_| Failure::Usage(hint.into()))?;
        output::say(&format!("warning: {hint}"));
    }
    let chunks = if is_total { chunks } else { list.pattern.requested(chunks) };
    let implies_samples = match is_total || !list.conditions.is_empty() {
        true if list.prefix || list.pattern.key().is_some_and(|it| it.key.entry.is_none()) => true,
        _ => !is_total && list.pattern.captured.is_some(),
    };
    if names.is_series() && implies_samples && names.wanted_topic().is_none() {
        let verb = if is_total { "reads" } else { "lists" };
        output::say(&format!(
            "warning: this {verb} every retained sample; `odgm list {collection} --values` shows the newest of each key"
        ));
    }
    if names.is_series() && list.index.is_some() {
        output::say("warning: an index does not find the samples of a series; use --where");
    }
    let mut what = Selected { consistency: consistency(list.cons), ..selected(collection, chunks) };
    if let Some(key) = list.pattern.key() {
        what.partition = Some(client.partition(collection, &key.key.object).await?);
    }
    let is_file = !is_total && has_chunks(client, &list, &what).await?;
    what.values = list.values && !is_file;
    what.find = list.index.map(|index| Find { index, eq: list.eq, ge: list.ge, lt: list.lt });
    what.page = list.limit.filter(|_| list.pattern.captured.is_none()).unwrap_or(PAGE).clamp(1, PAGE);
    let conditions = list.conditions.iter().flat_map(|filter| filter.conditions()).cloned();
    let mut lister = conditions.fold(client.list(what), Lister::matching);
    lister = list.start.into_iter().fold(lister, Lister::start);
    lister = list.stop.into_iter().fold(lister, Lister::stop);
    if list.reverse {
        lister = lister.reverse();
    }
    let mut columns = Vec::from_iter(list.count.then_some("count"));
    let aggregates: [(_, _, Aggregate); 3] =
        [("sum", list.sum, Lister::sum), ("min", list.min, Lister::min), ("max", list.max, Lister::max)];
    for (name, pointer, request) in aggregates {
        if let Some(pointer) = pointer {
            lister = request(lister, &pointer);
            columns.push(name);
        }
    }
    if !columns.is_empty() {
        let totals = lister.totals().await?;
        warn_of_undecodable(&lister);
        return Ok(output::line(totals_text(format, &columns, totals))?);
    }
    let mut left = list.limit.unwrap_or(usize::MAX);
    let mut shown = 0;
    while left > 0 {
        let Some(mut page) = lister.next_page().await? else { break };
        page.objects.retain(|listed| list.pattern.selects(&listed.key));
        if is_file {
            page.objects =
                without_chunks(client, &list.pattern.collection, page.objects, list.values).await?;
        }
        if names.is_series() && names.wanted_topic().is_some() {
            page.objects.retain(|listed| listed.key.entry.is_some());
        }
        if names.is_series() && list.values {
            page.objects.truncate(left);
            add_newest_samples(client, &list.pattern, consistency(list.cons), &mut page.objects).await?;
        }
        for listed in page.objects.iter_mut().take(left) {
            let decoded = match list.values && !list.raw {
                true => messages::decode(names, format, &listed.key, &mut listed.found),
                false => Decoded::Unchanged,
            };
            let time = names.is_series().then(|| sample_time(listed)).flatten();
            let time = time.map(|time| format!("\t{time}")).unwrap_or_default();
            match format {
                Format::Text => output::line(list.pattern.renamed(
                    &listed.key,
                    &time,
                    output::listed_line(collection, listed, list.values),
                ))?,
                Format::Json => {
                    let partition = Some(page.partition);
                    let object =
                        output::found_json(collection, partition, &listed.key, &listed.found, list.values);
                    output::raw(if shown == 0 { b"[\n" } else { b",\n" })?;
                    output::raw(
                        list.pattern.named(&listed.key, decoded.annotate(object)).to_string().as_bytes(),
                    )?;
                }
            }
            shown += 1;
        }
        left = left.saturating_sub(page.objects.len());
    }
    if format == Format::Json {
        output::line(if shown == 0 { "[]" } else { "\n]" })?;
    }
    warn_of_undecodable(&lister);
    Ok(())
}

/// Returns whether the list shows one object, which has chunks.
async fn has_chunks(client: &GridClient, list: &List, what: &Selected) -> Result<bool, Failure> {
    let Some(object) = list.pattern.key().filter(|it| it.key.entry.is_none()) else { return Ok(false) };
    let mut chunks =
        client.list(Selected { pattern: chunk_pattern(&object.key.object), page: 1, ..what.clone() });
    Ok(Box::pin(chunks.next_page()).await?.is_some_and(|page| !page.objects.is_empty()))
}

/// Drops the chunks from a page of keys, and reads only the values of the others.
async fn without_chunks(
    client: &GridClient,
    collection: &CollectionName,
    keys: Vec<Listed>,
    values: bool,
) -> Result<Vec<Listed>, Failure> {
    let mut others = Vec::new();
    for Listed { key, found } in keys.into_iter().filter(|listed| chunk_hash(&listed.key).is_none()) {
        let found = match values {
            true => Box::pin(client.find(collection, &key, client::Consistency::Strongest)).await?,
            false => Some(found),
        };
        others.extend(found.map(|found| Listed { key, found }));
    }
    Ok(others)
}

/// Gives each key of a series the value of its newest sample.
async fn add_newest_samples<'a>(
    client: &GridClient,
    PatternArgument { collection, names, .. }: &PatternArgument,
    consistency: client::Consistency,
    keys: &'a mut [Listed],
) -> Result<(), ClientError> {
    // An import can give a series a value of its own, which its samples hide.
    let is_series = |listed: &Listed| listed.found.value.is_empty() || names.retention(&listed.key).is_some();
    let series = keys.iter_mut().filter(|listed| listed.key.entry.is_none() && is_series(listed));
    let add = |listed: &'a mut Listed| async move {
        let newest = Box::pin(client.find(collection, &listed.key, consistency)).await?;
        if let Some(newest) = newest {
            listed.found = newest;
        }
        Ok(())
    };
    try_join_all(series.map(add)).await.map(drop)
}

fn warn_of_undecodable(lister: &Lister<'_>) {
    if lister.undecodable() > 0 {
        let skipped = super::progress::counted(lister.undecodable(), "ROS message");
        output::say(&format!(
            "warning: skipped {skipped} that cannot be decoded; --values without a filter shows why"
        ));
    }
}

/// Formats the requested totals. As text, a single one is only its number, for use in scripts.
fn totals_text(format: Format, names: &[&str], totals: Totals) -> String {
    // Not a `serde_json::Value`, which cannot hold a sum beyond 64 bits.
    let number = |number: Option<client::Number>| {
        number.map_or_else(|| "null".to_owned(), |number| number.to_string())
    };
    let all = [
        ("count", totals.count.to_string()),
        ("sum", number(totals.sum)),
        ("min", number(totals.min)),
        ("max", number(totals.max)),
    ];
    let shown = all.into_iter().filter(|(name, _)| names.contains(name));
    match format {
        Format::Text if names.len() == 1 => shown.map(|(_, value)| value).collect(),
        Format::Text => Vec::from_iter(shown.map(|(name, value)| format!("{name}\t{value}"))).join("\n"),
        Format::Json => {
            format!(
                "{{{}}}",
                Vec::from_iter(shown.map(|(name, value)| format!("\"{name}\":{value}"))).join(",")
            )
        }
    }
}

/// Selects the keys that match a pattern in all partitions, without their values.
pub(super) fn selected(collection: &CollectionName, pattern: String) -> Selected {
    Selected {
        collection: collection.clone(),
        pattern,
        partition: None,
        values: false,
        consistency: client::Consistency::Strongest,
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
