//! Lists and replays as JSON lines or as one JSON array. Apart from a [`Sweep`], a page is requested only when the
//! caller has read the previous one.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use odgm_shard_client::{Event, GridClient, Listed, Previous, Reserved};
use odgm_shard_protocol::model::Filter;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_shard_protocol::protocol::{Code, End, Plane};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::body::streamed;
use super::error::{HttpError, Result};
use super::file::after_chunks;
use super::frame::change_json;
use super::headers::invalid;
use super::newest::Newest;
use super::past;
use super::preview::{self, Preview};
use super::records::{KeyLines, Place, join};
use super::seats::{Occupied, busy};
use super::site::Site;
use super::sweep::Sweep;
use super::target::{Objects, Parameters, take_flag};

/// Number of keys or changes in a page.
const PAGE: u64 = 1000;
/// Bytes of previous values at which a page ends.
const PREVIOUS_BYTES: usize = 1 << 20;
/// The parameters whose results are in the END, and describe one page.
const OF_ONE_PAGE: [&str; 7] = ["count", "sum", "min", "max", "indexed", "tally", "pack"];

/// A list or replay in progress.
struct Lines {
    site: Arc<Site>,
    /// Reads at the moment of the list.
    client: GridClient,
    objects: Objects,
    parameters: Parameters,
    /// The number of partitions of the collection.
    layout: u32,
    /// The remaining partitions.
    partitions: Range<u32>,
    /// The number of keys per partition; `None` if each partition is requested once, with unchanged parameters.
    limit: Option<u64>,
    wants_end: bool,
    wants_previous: bool,
    /// Whether the keys are only counted, here, because the shards cannot match their own names.
    counts_names: bool,
    skips_chunks: bool,
    preview: Option<Preview>,
    newest: Option<Newest>,
    sweep: Option<Sweep>,
    /// The progress in the first remaining partition, after its first page.
    progress: Option<Progress>,
    /// Whether the response has any text yet.
    has_begun: bool,
}

#[derive(Clone)]
struct Progress {
    count: u64,
    undecodable: Option<u64>,
    next: String,
    /// The revision of the first page, at which a replay ends.
    revision: u64,
}

pub(super) async fn stream(
    site: Arc<Site>,
    seat: Occupied,
    objects: Objects,
    mut parameters: Parameters,
) -> Result<Response> {
    let meta = site.client.meta(&objects.collection).await?;
    let layout = meta.partitions;
    let partitions = match (objects.object(), objects.partition) {
        (Some(object), _) => meta.partition(&object).0..meta.partition(&object).0 + 1,
        (None, Some(Partition(number))) if number < layout => number..number + 1,
        (None, Some(_)) => return Err(former_partition(layout).into()),
        (None, None) if parameters.contains_key("cursor") => {
            return Err(HttpError::new(Code::InvalidParameter, "cursor needs a partition number, not *"));
        }
        (None, None) => 0..layout,
    };
    translate_filter(&mut parameters)?;
    if ["undo", "undoable"].iter().any(|name| parameters.contains_key(*name)) {
        return Err(HttpError::new(Code::Unsupported, "there is no undo over HTTP: use `odgm undo`"));
    }
    let wants_previous = objects.plane == Plane::Event && take_flag(&mut parameters, "previous")?;
    if wants_previous && parameters.get("keys").is_some_and(|keys| keys == "1") {
        return Err(invalid("previous cannot be combined with keys"));
    } else if wants_previous {
        Box::pin(past::check_previous(&site.client, &objects)).await?;
    }
    let skips_chunks = objects.plane == Plane::Data && take_flag(&mut parameters, "skip_chunks")?;
    let preview = Preview::take(&mut parameters, preview::MAX_IN_JSON)?;
    let newest = if objects.plane == Plane::Event { Newest::take(&mut parameters, preview)? } else { None };
    let matches_names = objects.captured.is_narrowed() && objects.object().is_none();
    let counts_names = matches_names && parameters.get("count").is_some_and(|count| count == "1");
    if counts_names {
        parameters.remove("count");
        parameters.extend(["keys", "end"].map(|flag| (flag.to_owned(), "1".to_owned())));
    }
    let is_one_page = OF_ONE_PAGE.iter().any(|name| parameters.contains_key(*name));
    if is_one_page && matches_names {
        return Err(HttpError::new(
            Code::Unsupported,
            "aggregates and packs do not match the own names of captured keys",
        ));
    }
    let wants_end = match parameters.remove("end").as_deref() {
        Some("1") => true,
        None | Some("0") => is_one_page,
        Some(_) => return Err(HttpError::new(Code::InvalidParameter, "end must be 1 or 0")),
    };
    // The node refuses an invalid limit.
    let limit =
        parameters.get("limit").map_or(Some(u64::MAX), |limit| limit.parse().ok()).filter(|_| !is_one_page);
    let sweep = match objects.plane != Plane::Event && partitions == (0..layout) {
        true => Sweep::run(&site, &objects, layout, &parameters).await,
        false => None,
    };
    let client = past::client_at(&site.client, parameters.remove("at").as_ref())?;
    if partitions.len() > 1 && objects.plane == Plane::Data {
        Box::pin(client.check_moment(&objects.collection, &objects.pattern)).await?;
    }
    let omitted =
        (objects.other_keys > 0).then(|| [("odgm-ros-other-types", objects.other_keys.to_string())]);
    let media_type = if objects.is_array { "application/json" } else { "application/jsonl" };
    let mut lines = Lines {
        site,
        client,
        objects,
        parameters,
        layout,
        partitions,
        limit,
        wants_end,
        wants_previous,
        counts_names,
        skips_chunks,
        preview,
        newest,
        sweep,
        progress: None,
        has_begun: false,
    };
    // The first page decides the status. A later refusal is the last line.
    let first = lines.page().await?;
    let rest = stream::unfold((lines, seat), async |(mut lines, seat)| {
        if lines.partitions.is_empty() {
            return None;
        }
        let page = lines.page().await.unwrap_or_else(|error| {
            lines.partitions = 0..0;
            lines.join(&[String::from_utf8_lossy(&error.refusal.encode().payload)]).into()
        });
        Some((page, (lines, seat)))
    });
    Ok(([(header::CONTENT_TYPE, media_type)], omitted, streamed(first, rest)).into_response())
}

/// Turns a `where` that is given as text into the JSON that the shards take.
pub(super) fn translate_filter(parameters: &mut Parameters) -> Result<()> {
    if let Some(text) = parameters.get_mut("where").filter(|text| !text.trim_start().starts_with('[')) {
        let filter =
            Filter::from_text(text).map_err(|problem| invalid(&format!("invalid filter: {problem}")))?;
        *text = filter.to_string();
    }
    Ok(())
}

impl Lines {
    /// Returns the next page, counted against the memory for lists.
    async fn page(&mut self) -> Result<Bytes> {
        let (site, mut reserved) = (self.site.clone(), Reserved::default());
        let deadline = Instant::now() + site.client.options().deadline;
        loop {
            let turn = site.pages.take(&self.objects.collection, Partition(self.partitions.start));
            let crowded = |_| HttpError::new(Code::Busy, "too many lists are waiting for this partition");
            let (turn, position) = (
                timeout_at(deadline, turn).await.map_err(crowded)?,
                (self.partitions.clone(), self.progress.clone()),
            );
            let text = turn.run(self.text()).await?;
            let bytes = text.len();
            if site.memory.lists.try_grow(&mut reserved, bytes) {
                self.has_begun |= bytes > 0;
                return Ok(reserved.attach(text.into()));
            }
            // Nothing is held while waiting, so the page is requested again.
            drop((text, reserved));
            (self.partitions, self.progress) = position;
            reserved = timeout_at(deadline, site.memory.lists.reserve(bytes))
                .await
                .map_err(|_| busy("response_bytes"))?;
        }
    }

    async fn text(&mut self) -> Result<String> {
        let (earlier, is_replay) = (self.progress.take(), self.objects.plane == Plane::Event);
        let (mut parameters, listed) = (self.parameters.clone(), earlier.as_ref().map_or(0, |it| it.count));
        if let Some(limit) = self.limit {
            parameters.insert("limit".into(), (limit - listed).min(PAGE).to_string());
        }
        if let Some(earlier) = &earlier {
            parameters.insert(if is_replay { "from" } else { "cursor" }.into(), earlier.next.clone());
        }
        let swept = self.sweep.as_mut().and_then(|sweep| sweep.take(Partition(self.partitions.start)));
        let (mut lines, mut end) = match (swept, self.newest) {
            (Some((keys, end)), _) => (self.key_lines(keys), end),
            (None, Some(newest)) => newest.read(|from| self.fetch_from(parameters.clone(), from)).await?,
            (None, None) => self.fetch(&parameters).await?,
        };
        if end.partitions != self.layout {
            return Err(former_partition(end.partitions).into());
        }
        if self.skips_chunks && self.parameters.get("reverse").is_none_or(|reverse| reverse != "1") {
            end.next = end.next.map(after_chunks);
        }
        if (self.objects.captured.is_narrowed() || self.skips_chunks) && self.limit.is_some() {
            end.count = lines.len() as u64;
        }
        if self.counts_names {
            lines.clear();
        }
        end.count += listed;
        if let Some(skipped) = earlier.as_ref().and_then(|earlier| earlier.undecodable) {
            *end.undecodable.get_or_insert(0) += skipped;
        }
        let revision = earlier.map_or(end.revision, |earlier| earlier.revision);
        let has_more = |next: &String| !is_replay || next.parse().is_ok_and(|next: u64| next <= revision);
        match end.next.clone().filter(|next| {
            has_more(next) && self.newest.is_none() && self.limit.is_some_and(|limit| end.count < limit)
        }) {
            Some(next) => {
                self.progress =
                    Some(Progress { count: end.count, undecodable: end.undecodable, next, revision })
            }
            None => {
                self.partitions.start += 1;
                lines.extend(self.wants_end.then(|| json!(end)));
            }
        }
        Ok(self.join(&lines))
    }

    fn join(&self, records: &[impl Display]) -> String {
        join(&self.objects, records, Place { has_begun: self.has_begun, is_last: self.partitions.is_empty() })
    }

    async fn fetch_from(
        &self,
        mut parameters: Parameters,
        from: Option<String>,
    ) -> Result<(Vec<Value>, End)> {
        parameters.extend(from.map(|from| ("from".to_owned(), from)));
        self.fetch(&parameters).await
    }

    async fn fetch(&self, parameters: &Parameters) -> Result<(Vec<Value>, End)> {
        let Objects { collection, pattern, plane, .. } = &self.objects;
        let partition = Partition(self.partitions.start);
        if *plane == Plane::Event {
            let (events, end) = self.client.replay_raw((collection, partition), pattern, parameters).await?;
            return Box::pin(self.change_lines(events, end)).await;
        }
        let (keys, end) = self.client.list_raw((collection, partition), pattern, parameters).await?;
        Ok((self.key_lines(keys), end))
    }

    /// Ends the page early if the previous values are large.
    async fn change_lines(&self, events: Vec<Event>, mut end: End) -> Result<(Vec<Value>, End)> {
        let Objects { collection, captured, .. } = &self.objects;
        let mut values = past::previous_values(&self.client, &self.objects)?;
        let (mut lines, mut bytes) = (Vec::new(), 0);
        for event in events {
            if bytes >= PREVIOUS_BYTES {
                (end.count, end.next) = (lines.len() as u64, Some(event.found.revision.to_string()));
                break;
            }
            if !captured.selects(&event.key) {
                continue;
            }
            let previous = if self.wants_previous { values.of(&event).await? } else { Previous::Unknown };
            if let (Previous::Value(found), None) = (&previous, self.preview) {
                bytes += found.value.len();
            }
            let previous = past::previous_member(captured, self.preview, &event.key, previous);
            lines.push(change_json(collection, captured, self.preview, (event, previous)));
        }
        Ok((lines, end))
    }

    fn key_lines(&self, keys: Vec<Listed>) -> Vec<Value> {
        let Lines { objects, parameters, preview, skips_chunks, .. } = self;
        KeyLines { objects, parameters, preview: *preview, skips_chunks: *skips_chunks }
            .of(Partition(self.partitions.start), keys)
    }
}
