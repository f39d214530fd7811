//! `odgm history` for a key of a series.

use std::collections::VecDeque;
use std::time::SystemTime;

use odgm_node_daemon::json::{sample_time, step_time};
use odgm_node_daemon::topics::Topic;
use odgm_shard_client::{ClientError, GridClient, Listed, Lister, Selected};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::{Cause, Code, Refusal};
use odgm_shard_server::cluster::capture::CapturedNames;

use super::arguments::{History, KeyArgument};
use super::list::selected;
use super::messages;
use crate::output::{self, Failure, Format};

/// Samples per page.
const PAGE: usize = 1000;

/// Returns the collection, the object and the captures of the series that the key names, if any.
pub(super) async fn find(
    client: &GridClient,
    history: &History,
) -> Result<Option<(CollectionName, ObjectKey, CapturedNames)>, Failure> {
    let Some(KeyArgument { collection, key, path, .. }) = &history.key.key() else {
        return history
            .step
            .map_or(Ok(None), |_| Err(Failure::Usage("--step needs one key of a series".into())));
    };
    let whole = format!("{collection}/{path}");
    let stored = |names: &CapturedNames, name: &str| names.matching(name)?.stored()?.parse().ok();
    let named = match client.captures(collection).await {
        Err(error) if error.code().is_some() => None,
        specs => Some(CapturedNames::new(&specs?)),
    };
    if let Some(names) = named.as_ref().filter(|names| names.is_series()) {
        if let Some(names) = names.topic(path) {
            let topic = Box::pin(Topic::find(client, collection, &names)).await?;
            return Ok(Some((collection.clone(), messages::readable(collection, &names, &topic)?, names)));
        }
        let object = stored(names, path)
            .or_else(|| stored(names, &whole))
            .or_else(|| key.entry.is_none().then(|| key.clone()));
        let unknown = || Failure::Usage(format!("collection {collection} captures no key {path}"));
        return Ok(Some((collection.clone(), object.ok_or_else(unknown)?, names.clone())));
    }
    if named.is_none() || history.since.is_some() || history.until.is_some() || history.step.is_some() {
        for (other, specs) in client.all_captures().await? {
            let names = CapturedNames::new(&specs);
            if let Some(object) = stored(&names, &whole).filter(|_| names.is_series()) {
                return Ok(Some((other, object, names)));
            }
        }
    }
    if history.step.is_none() {
        return Ok(None);
    }
    let message = format!("--step needs a series, but none that this login can see captures {whole}");
    Err(ClientError::Refused(Refusal::new(Code::Unsupported, message)).into())
}

pub(super) async fn print(
    client: &GridClient,
    format: Format,
    (collection, key, mut names): (CollectionName, ObjectKey, CapturedNames),
    history: &History,
) -> Result<(), Failure> {
    if history.previous {
        return Err(Failure::Usage("the samples of a series replace nothing: omit --previous".into()));
    }
    if history.raw || history.of.is_some() {
        names.remove_types();
    }
    let partition = Some(client.partition(&collection, &key.object).await?);
    let (start, stop) = (history.since.map_or(0, ntp64), history.until.map_or(u64::MAX, ntp64));
    let list = |page: usize| {
        let selected =
            Selected { partition, values: true, page, ..selected(&collection, format!("{key}/*")) };
        let lister =
            client.list(selected).start(series::name(start).as_str()).stop(series::name(stop).as_str());
        match history.step {
            Some(step) => lister.step(step, history.of.as_deref()),
            None => lister,
        }
    };
    let mut is_empty = true;
    let mut show = |mut sample: Listed| {
        let decoded = messages::decode(&names, format, &sample.key, &mut sample.found);
        let time = if history.step.is_some() { step_time(&sample) } else { sample_time(&sample) };
        let Some(time) = time else { return Ok(()) };
        let separator = if std::mem::take(&mut is_empty) { '[' } else { ',' };
        if format == Format::Text {
            return output::line([time.as_bytes(), b"\t", &sample.found.value].concat());
        }
        let mut shown = output::found_json(&collection, None, &sample.key, &sample.found, true);
        shown["time"] = time.into();
        output::raw(format!("{separator}\n{}", decoded.annotate(shown)).as_bytes())
    };
    let mut left = history.limit.unwrap_or(usize::MAX);
    let mut lister = match history.limit {
        Some(limit) => list(limit.min(PAGE)).last(u32::try_from(limit).unwrap_or(u32::MAX)),
        None => list(PAGE),
    };
    while left > 0 {
        match lister.next_page().await {
            Err(ClientError::Refused(refused))
                if refused.cause() == Some(Cause::UnknownParameter("last")) =>
            {
                Box::pin(tail(list(PAGE), left)).await?.into_iter().try_for_each(&mut show)?;
                break;
            }
            page => {
                let Some(page) = page? else { break };
                let count = page.objects.len().min(left);
                page.objects.into_iter().take(count).try_for_each(&mut show)?;
                left -= count;
            }
        }
    }
    let name = names.wanted_topic().map_or_else(|| format!("/{key}"), str::to_owned);
    match format {
        Format::Json => output::line(if is_empty { "[]" } else { "\n]" })?,
        Format::Text if is_empty => output::say(&format!("{collection}{name} has no sample in that range")),
        Format::Text => {}
    }
    Ok(())
}

/// Reads a whole list for its last keys, as nodes before version 0.4 require.
async fn tail(mut lister: Lister<'static>, count: usize) -> Result<VecDeque<Listed>, ClientError> {
    let mut newest = VecDeque::new();
    while let Some(page) = lister.next_page().await? {
        newest.extend(page.objects);
        newest.drain(..newest.len().saturating_sub(count));
    }
    Ok(newest)
}

pub(super) fn ntp64(time: SystemTime) -> u64 {
    let nanoseconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    u64::try_from((nanoseconds << 32) / 1_000_000_000).unwrap_or(u64::MAX)
}
