//! `odgm history`: the retained changes of all partitions, merged by their commit times.

use std::collections::{BTreeMap, VecDeque};

use odgm_shard_client::{ClientError, Event, GridClient};
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::Code;

use super::arguments::History;
use super::changes::Printer;
use crate::output::{self, Failure, Format};

/// Number of changes per page of one key, and in the pages of all partitions together.
const PAGE: usize = 20_000;
const NOT_RETAINED: &str = "warning: earlier changes may no longer be retained; see events.retain";

pub(super) async fn run(client: &GridClient, format: Format, history: History) -> Result<(), Failure> {
    let History { key: mut pattern, limit, since, until, raw, previous, .. } = history;
    if raw {
        pattern.names.remove_types();
    }
    let given = pattern.pattern.clone().unwrap_or_else(|| "**".to_owned());
    let chunks = pattern.requested(given.clone());
    let mut merge = Merge::new(client, &pattern.collection, &chunks).await?;
    let mut printer = Printer::new(client, &pattern, format).timed();
    if previous {
        printer.add_previous(&chunks)?;
    }
    let checked = Box::pin(client.at(since.map(Into::into)).check_moment(&pattern.collection, &chunks)).await;
    let earliest = checked.as_ref().err().and_then(ClientError::earliest);
    // Without the answer of the nodes, only the version of the first change is a sign.
    let mut checks_version = checked.is_err() && earliest.is_none();
    if earliest.is_some() {
        output::say(NOT_RETAINED);
    }
    let (mut found, mut printed) = (0, 0);
    let mut print = async |event| -> Result<(), Failure> {
        let text = printer.text(event, None).await?;
        printed += 1;
        Ok(match format {
            Format::Text => output::line(text),
            Format::Json => output::raw(&[if printed == 1 { b"[\n" } else { b",\n" }, &text[..]].concat()),
        }?)
    };
    let mut newest = VecDeque::new();
    while let Some(event) = merge.next().await? {
        let time = event.found.committed();
        if !pattern.selects(&event.key) {
            continue;
        }
        if std::mem::take(&mut checks_version) && time > since && event.found.version != 1 {
            output::say(NOT_RETAINED);
        }
        if time < since || (until.is_some() && time >= until) {
            continue;
        }
        found += 1;
        match limit {
            Some(limit) => {
                newest.push_back(event);
                newest.drain(..newest.len().saturating_sub(limit));
            }
            None => print(event).await?,
        }
    }
    for event in newest {
        print(event).await?;
    }
    match format {
        Format::Text if found == 0 => {
            output::say(&format!("no change of {}/{given} is retained", pattern.collection))
        }
        Format::Text => {}
        Format::Json => output::line(if printed == 0 { "[]" } else { "\n]" })?,
    }
    Ok(())
}

struct Merge<'a> {
    client: &'a GridClient,
    collection: &'a CollectionName,
    pattern: &'a str,
    lanes: Vec<Lane>,
}

struct Lane {
    partition: Partition,
    changes: VecDeque<Event>,
    /// The parameters of the next page, if there is one.
    next: Option<BTreeMap<String, String>>,
    /// The revision of the first page, at which the lane ends.
    last: Option<u64>,
}

impl<'a> Merge<'a> {
    async fn new(
        client: &'a GridClient,
        collection: &'a CollectionName,
        pattern: &'a str,
    ) -> Result<Self, Failure> {
        let partitions = client.partitions_of(collection, pattern).await?;
        let first =
            BTreeMap::from([("limit".to_owned(), PAGE.div_ceil(partitions.len().max(1)).to_string())]);
        let lane =
            |partition| Lane { partition, changes: VecDeque::new(), next: Some(first.clone()), last: None };
        Ok(Merge { client, collection, pattern, lanes: partitions.into_iter().map(lane).collect() })
    }

    async fn next(&mut self) -> Result<Option<Event>, Failure> {
        for lane in &mut self.lanes {
            while lane.changes.is_empty()
                && let Some(mut parameters) = lane.next.take()
            {
                let shard = (self.collection, lane.partition);
                let (changes, end) =
                    match Box::pin(self.client.replay_raw(shard, self.pattern, &parameters)).await {
                        // The history has moved past the position. Another incarnation fails again.
                        Err(error)
                            if error.code() == Some(Code::Compacted) && parameters.contains_key("from") =>
                        {
                            output::say("warning: some changes left the history while it was read");
                            parameters.remove("from");
                            lane.next = Some(parameters);
                            continue;
                        }
                        page => page?,
                    };
                let last = *lane.last.get_or_insert(end.revision);
                lane.changes = changes.into();
                lane.next =
                    end.next.filter(|next| next.parse().is_ok_and(|next: u64| next <= last)).map(|next| {
                        parameters
                            .extend([("from".to_owned(), next), ("incarnation".to_owned(), end.incarnation)]);
                        parameters
                    });
            }
        }
        let filled =
            self.lanes.iter_mut().map(|lane| &mut lane.changes).filter(|changes| !changes.is_empty());
        Ok(filled.min_by_key(|changes| changes[0].found.committed()).and_then(VecDeque::pop_front))
    }
}
