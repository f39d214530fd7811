//! One list, or one total, for all partitions. A page is requested only when the caller has read the previous one.

use std::sync::Arc;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use odgm_shard_client::{Consistency, Find, Lister, Selected};
use odgm_shard_protocol::model::Filter;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, duration, shown};
use odgm_shard_protocol::protocol::{Code, Plane};
use tokio::time::timeout;

use super::body::streamed;
use super::error::{HttpError, Result};
use super::headers::invalid;
use super::lines::translate_filter;
use super::past::client_at;
use super::preview::{self, Preview};
use super::records::{KeyLines, Place, join};
use super::seats::{Occupied, busy};
use super::site::Site;
use super::target::{Objects, Parameters, take_flag};

const PAGE: usize = 1000;
/// The parameters of a list in the order of its keys.
const OF_KEYS: [&str; 11] =
    ["start", "stop", "limit", "reverse", "keys", "where", "at", "cons", "timeout", "preview", "skip_chunks"];
const AGGREGATES: [&str; 3] = ["sum", "min", "max"];

/// Returns whether a list is served here. With `*` as the partition, that holds for the requests that page, for which a
/// limit for each partition would skip keys.
pub(super) fn is_wanted(objects: &Objects, parameters: &Parameters) -> bool {
    let has = |name| parameters.contains_key(name);
    let pages = (has("reverse") || has("start") && has("limit"))
        && parameters.keys().all(|name| OF_KEYS.contains(&name.as_str()));
    (objects.is_whole || pages)
        && objects.plane == Plane::Data
        && objects.partition.is_none()
        && objects.object().is_none()
}

struct Whole {
    site: Arc<Site>,
    objects: Objects,
    parameters: Parameters,
    lister: Lister<'static>,
    preview: Option<Preview>,
    skips_chunks: bool,
    is_count: bool,
    wants_end: bool,
    limit: usize,
    count: usize,
    place: Place,
}

pub(super) async fn stream(
    site: Arc<Site>,
    seat: Occupied,
    objects: Objects,
    parameters: Parameters,
) -> Result<Response> {
    let media_type =
        [(header::CONTENT_TYPE, if objects.is_array { "application/json" } else { "application/jsonl" })];
    let mut whole = Whole::new(site, objects, parameters)?;
    let has_aggregates = AGGREGATES.iter().any(|name| whole.parameters.contains_key(*name));
    // The shards can neither match own names nor skip chunks.
    let is_filtered_here = whole.objects.captured.is_narrowed() || whole.skips_chunks;
    if has_aggregates && is_filtered_here {
        return Err(HttpError::new(
            Code::Unsupported,
            "aggregates take neither the own names of captured keys nor skip_chunks",
        ));
    } else if (has_aggregates || whole.is_count) && whole.parameters.contains_key("limit") {
        return Err(invalid("a total of all partitions takes no limit"));
    } else if has_aggregates || whole.is_count && !is_filtered_here {
        return Ok((media_type, whole.total().await?).into_response());
    }
    // The first keys decide the status. A later refusal is the last line.
    let first = whole.page().await?;
    let rest = stream::unfold((whole, seat), async |(mut whole, seat)| {
        if whole.place.is_last {
            return None;
        }
        let page = whole.page().await.unwrap_or_else(|error| {
            whole.place.is_last = true;
            join(&whole.objects, &[String::from_utf8_lossy(&error.refusal.encode().payload)], whole.place)
                .into()
        });
        Some((page, (whole, seat)))
    });
    Ok((media_type, streamed(first, rest)).into_response())
}

impl Whole {
    fn new(site: Arc<Site>, objects: Objects, parameters: Parameters) -> Result<Self> {
        let mut rest = parameters.clone();
        let limit = rest
            .remove("limit")
            .map_or(Some(usize::MAX), |limit| limit.parse().ok().filter(|limit| *limit > 0));
        let limit = limit.ok_or_else(|| invalid("limit must be a number from 1"))?;
        let is_count = take_flag(&mut rest, "count")?;
        let selected = Selected {
            collection: objects.collection.clone(),
            pattern: objects.pattern.clone(),
            partition: None,
            values: !take_flag(&mut rest, "keys")? && !is_count,
            consistency: match rest.remove("cons").as_deref() {
                None => Consistency::Strongest,
                Some("linearizable") => Consistency::Linearizable,
                Some("local") => Consistency::Local,
                Some(_) => return Err(invalid("cons must be linearizable or local")),
            },
            page: if objects.captured.is_narrowed() { PAGE } else { limit.min(PAGE) },
            find: rest.remove("index").map(|index| Find {
                index,
                eq: rest.remove("eq"),
                ge: rest.remove("ge"),
                lt: rest.remove("lt"),
            }),
        };
        let whole = Whole {
            lister: lister(&site, selected, &mut rest)?,
            preview: Preview::take(&mut rest, preview::MAX_IN_JSON)?,
            skips_chunks: take_flag(&mut rest, "skip_chunks")?,
            wants_end: take_flag(&mut rest, "end")? || is_count,
            site,
            objects,
            parameters,
            is_count,
            limit,
            count: 0,
            place: Place { has_begun: false, is_last: false },
        };
        match rest.keys().next() {
            Some(name) => Err(invalid(&format!(
                "a list of all partitions does not take the parameter {} here",
                shown(name)
            ))),
            None => Ok(whole),
        }
    }

    async fn total(&self) -> Result<String> {
        let totals = Box::pin(self.lister.totals()).await?;
        let asked = AGGREGATES
            .into_iter()
            .zip([totals.sum, totals.min, totals.max])
            .filter(|(name, _)| self.parameters.contains_key(*name));
        // Not a `serde_json::Value`, which cannot hold a sum beyond 64 bits.
        let members = asked.map(|(name, number)| {
            format!(",\"{name}\":{}", number.map_or_else(|| "null".to_owned(), |it| it.to_string()))
        });
        Ok(join(
            &self.objects,
            &[self.end(totals.count, members.collect())],
            Place { has_begun: false, is_last: true },
        ))
    }

    fn end(&self, count: u64, mut members: String) -> String {
        if let skipped @ 1.. = self.lister.undecodable() {
            members += &format!(",\"undecodable\":{skipped}");
        }
        format!(r#"{{"code":"END","collection":"{}","count":{count}{members}}}"#, self.objects.collection)
    }

    /// Returns the next text, counted against the memory for lists.
    async fn page(&mut self) -> Result<Bytes> {
        let (site, mut lines) = (self.site.clone(), Vec::new());
        let deadline = site.client.options().deadline;
        let turn = timeout(deadline, site.pages.take(&self.objects.collection, Partition(0))).await;
        let turn =
            turn.map_err(|_| HttpError::new(Code::Busy, "too many lists are waiting for this collection"))?;
        turn.run(Box::pin(self.fill(&mut lines))).await?;
        if self.place.is_last && self.wants_end {
            lines.push(self.end(self.count as u64, String::new()));
        }
        let text = join(&self.objects, &lines, self.place);
        drop(lines);
        // The merge holds its keys until the caller has read this text.
        let reserved = site.memory.lists.try_reserve(text.len() + self.lister.held_bytes());
        let reserved = reserved.ok_or_else(|| busy("response_bytes"))?;
        self.place.has_begun |= !text.is_empty();
        Ok(reserved.attach(text.into()))
    }

    async fn fill(&mut self, lines: &mut Vec<String>) -> Result<()> {
        while lines.is_empty() && !self.place.is_last {
            let pages = self.lister.next_pages().await?;
            self.place.is_last = pages.is_empty();
            let shown = KeyLines {
                objects: &self.objects,
                parameters: &self.parameters,
                preview: self.preview,
                skips_chunks: self.skips_chunks,
            };
            for line in pages
                .into_iter()
                .flat_map(|page| shown.of(page.partition, page.objects))
                .take(self.limit - self.count)
            {
                self.count += 1;
                lines.extend((!self.is_count).then(|| line.to_string()));
            }
            self.place.is_last |= self.count == self.limit;
        }
        Ok(())
    }
}

/// Takes the parameters that narrow a list.
fn lister(site: &Site, selected: Selected, rest: &mut Parameters) -> Result<Lister<'static>> {
    let mut client = client_at(&site.client, rest.remove("at").as_ref())?;
    if let Some(text) = rest.remove("timeout") {
        let deadline = duration(&text).filter(|timeout| *timeout <= MAX_TIMEOUT);
        client = client.with_timeouts(
            deadline.ok_or_else(|| invalid("timeout must be a duration up to 1h"))?,
            client.options().attempt,
        );
    }
    translate_filter(rest)?;
    let filter = rest.remove("where").map_or_else(|| Ok(Filter::default()), |json| json.parse());
    let filter = filter.map_err(|problem| invalid(&format!("invalid parameter where: {problem}")))?;
    let mut lister = filter.conditions().iter().cloned().fold(client.list(selected), Lister::matching);
    lister = rest.remove("start").into_iter().fold(lister, Lister::start);
    lister = rest.remove("stop").into_iter().fold(lister, Lister::stop);
    for (name, request) in AGGREGATES.into_iter().zip([Lister::sum, Lister::min, Lister::max]) {
        lister = rest.remove(name).as_deref().into_iter().fold(lister, request);
    }
    Ok(if take_flag(rest, "reverse")? { lister.reverse() } else { lister })
}
