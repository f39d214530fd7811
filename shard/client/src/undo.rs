//! Reverts the changes of a period. The serving replicas plan it, and the client makes the writes.

mod writer;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::Plane;
use odgm_shard_protocol::protocol::parameters::hex_16;
use odgm_shard_protocol::protocol::past::{Action, DeleteSize, UndoPage, UndoStep};
use odgm_shard_protocol::protocol::refusal::former_partition;
use odgm_transport::session::{Call, Sample};

use self::writer::{Continued, MAX_OUTAGE, Writer};
use super::ask::{Question, Repeats};
use super::error::invalid;
use super::past::ask_all;
use super::retry::Retry;
use super::{ClientError, Collection, GridClient, Result, wire};

/// Times of different partitions that are closer are on the same clock.
const SAME_CLOCK: Duration = Duration::from_secs(1);

/// An undo in progress. See [`Collection::undo`].
#[derive(Debug)]
pub struct Undo {
    scope: Scope,
    /// The remaining partitions, each with its first page and its cursor in that page's `next`.
    remaining: VecDeque<(Partition, UndoPage)>,
    period: Option<(Moment, Moment)>,
    /// The last object of which a key was not selected.
    spared: Option<ObjectId>,
    warnings: BTreeSet<String>,
    last: Option<Continued>,
    /// The steps that a quota has refused. The deletes of later pages may free enough for them.
    deferred: VecDeque<(Planned, Vec<UndoStep>)>,
}

/// The incarnation and the time of a page.
type Planned = ([u8; 16], Instant);

/// The keys of a pattern, and all entries of the objects among them.
#[derive(Debug)]
struct Scope {
    client: GridClient,
    collection: CollectionName,
    pattern: String,
}

impl Collection<'_> {
    /// Prepares to return the keys that match a pattern to their state at `to`. An object includes its entries. A key
    /// that changes from `until` on, by default from now on, is left alone. This call changes nothing.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let mut undo = robots.undo("*", Duration::from_secs(600).into(), None).await?;
    /// while let Some(keys) = undo.apply_next(|_| true).await? {
    ///     keys.iter().for_each(|(key, action)| println!("{key}: {action:?}"));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Past::get`](super::Past::get), for any of the partitions.
    pub async fn undo(&self, pattern: &str, to: Moment, until: Option<Moment>) -> Result<Undo> {
        let named = Instant::now();
        let pattern = &self.client.resolve_pattern(&self.name, pattern).await?;
        let scope = Scope::new(self, pattern);
        let partitions = self.client.partitions_of(&self.name, pattern).await?;
        let pages =
            ask_all(partitions.clone(), |partition| scope.first_page(partition, (to, until), named)).await?;
        if let Some(page) =
            pages.iter().find(|page| self.client.known_partitions(&self.name) != Some(page.partitions))
        {
            return Err(ClientError::Refused(former_partition(page.partitions)));
        }
        let period = common(to, &pages, |page| &page.to).zip(common(
            until.unwrap_or(Moment::Age(Duration::ZERO)),
            &pages,
            |page| &page.until,
        ));
        let mut warnings = BTreeSet::from_iter(pages.iter().flat_map(|page| page.warnings.clone()));
        if pages.iter().all(|page| page.revision == 0) {
            warnings.insert("no such key had been written at that time, so the undo only deletes".to_owned());
        }
        Ok(Undo {
            scope,
            remaining: partitions.into_iter().zip(pages).collect(),
            period,
            spared: None,
            warnings,
            last: None,
            deferred: VecDeque::new(),
        })
    }

    /// Tells whether a delete of the keys that match a pattern could be undone. Returns the worst partition.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the collection keeps no earlier states; otherwise as a list.
    pub async fn delete_size(&self, pattern: &str) -> Result<DeleteSize> {
        let scope = &Scope::new(self, pattern);
        let size = |partition| async move { wire::json(&scope.ask(partition, &[("undoable", "1")]).await?) };
        let sizes: Vec<DeleteSize> =
            ask_all(self.client.partitions_of(&self.name, pattern).await?, size).await?;
        Ok(sizes.into_iter().max_by_key(|size| (size.obstacle.is_some(), size.bytes)).unwrap_or_default())
    }
}

impl Undo {
    /// Returns the period as times, with which a later call completes an interrupted undo. Returns `None` if it was
    /// given as ages and the partitions disagree on the time, as after a start with a wrong clock.
    pub fn period(&self) -> Option<(Moment, Moment)> {
        self.period
    }

    /// Returns the reasons why the undo may not do what its user expects.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        self.warnings.iter().map(String::as_str)
    }

    /// Returns what would become of the next keys that `selects` accepts, or `None` at the end. Changes nothing.
    ///
    /// # Errors
    /// As [`Collection::undo`]. An outage is waited out for two minutes.
    pub async fn preview_next(
        &mut self,
        selects: impl Fn(&ObjectKey) -> bool,
    ) -> Result<Option<Vec<(ObjectKey, Action)>>> {
        let Some(page) = self.fetch("1", selects).await? else { return Ok(None) };
        self.advance(page.next);
        Ok(Some(page.steps.iter().map(|step| (step.key(), step.action)).collect()))
    }

    /// Like [`Undo::preview_next`], but makes the writes, each only if its key has not changed.
    ///
    /// # Errors
    /// Also those of [`GridClient::put`]. Some keys may have been written, and the call can be repeated.
    pub async fn apply_next(
        &mut self,
        selects: impl Fn(&ObjectKey) -> bool,
    ) -> Result<Option<Vec<(ObjectKey, Action)>>> {
        let Some(page) = self.fetch("0", selects).await? else { return self.apply_deferred().await };
        let planned = (hex_16(&page.incarnation).ok_or_else(malformed)?, Instant::now());
        let written = self.scope.writer(planned).write(&page.steps, self.last.as_ref()).await?;
        self.deferred.extend(written.refused.map(|(steps, _)| (planned, steps)));
        self.last = written.last.or_else(|| self.last.take());
        self.advance(page.next);
        Ok(Some(written.done))
    }

    async fn apply_deferred(&mut self) -> Result<Option<Vec<(ObjectKey, Action)>>> {
        let Some((planned, steps)) = self.deferred.front_mut() else { return Ok(None) };
        let written = self.scope.writer(*planned).write(steps, None).await?;
        match written.refused {
            Some((_, error)) if written.done.is_empty() => return Err(error),
            Some((refused, _)) => *steps = refused,
            None => drop(self.deferred.pop_front()),
        }
        Ok(Some(written.done))
    }

    async fn fetch(
        &mut self,
        keys_only: &str,
        selects: impl Fn(&ObjectKey) -> bool,
    ) -> Result<Option<UndoPage>> {
        let Some((partition, first)) = self.remaining.front() else { return Ok(None) };
        let cursor = first.next.as_deref().ok_or_else(malformed)?;
        let parameters = [
            ("keys", keys_only),
            ("undo", &first.to),
            ("incarnation", &first.incarnation),
            ("cursor", cursor),
        ];
        let mut retry = Retry::copy(MAX_OUTAGE);
        let mut page = loop {
            match self.scope.page(*partition, &parameters).await {
                Ok(page) => break page,
                Err(error) => retry.after_error(error).await?,
            }
        };
        page.steps.retain_mut(|step| {
            let is_selected = selects(&step.key());
            if !is_selected {
                self.spared = Some(step.object.clone());
            } else if step.entry.is_none()
                && step.action == Action::Delete
                && self.spared.as_ref() == Some(&step.object)
            {
                step.action = Action::HasEntries;
            }
            is_selected
        });
        Ok(Some(page))
    }

    fn advance(&mut self, next: Option<String>) {
        match self.remaining.front_mut().filter(|_| next.is_some()) {
            Some((_, first)) => first.next = next,
            None => drop(self.remaining.pop_front()),
        }
    }
}

impl Scope {
    fn new(collection: &Collection<'_>, pattern: &str) -> Self {
        let pattern = if pattern.ends_with("**") { pattern.to_owned() } else { format!("{pattern}/**") };
        Scope { client: (*collection.client).clone(), collection: collection.name.clone(), pattern }
    }

    fn writer(&self, (incarnation, planned): Planned) -> Writer<'_> {
        Writer { client: &self.client, collection: &self.collection, incarnation, planned }
    }

    /// A request that had to wait for its partition has outdated ages, and is sent once more.
    async fn first_page(
        &self,
        partition: Partition,
        (to, until): (Moment, Option<Moment>),
        named: Instant,
    ) -> Result<UndoPage> {
        let mut may_repeat = true;
        loop {
            let sent = named.elapsed();
            let [to, until] = [Some(to), until].map(|moment| moment.map(|it| it.after(sent).to_string()));
            let parameters = [Some("undo").zip(to.as_deref()), Some("until").zip(until.as_deref())];
            let parameters = Vec::from_iter(parameters.into_iter().flatten());
            let page = self.page(partition, &parameters).await?;
            if named.elapsed() - sent < SAME_CLOCK / 4 || !std::mem::take(&mut may_repeat) {
                return Ok(page);
            }
        }
    }

    async fn page(&self, partition: Partition, parameters: &[(&str, &str)]) -> Result<UndoPage> {
        self.ask(partition, parameters)
            .await?
            .payload
            .as_deref()
            .and_then(UndoPage::decode)
            .ok_or_else(malformed)
    }

    async fn ask(&self, partition: Partition, parameters: &[(&str, &str)]) -> Result<Sample> {
        let Scope { client, collection, pattern } = self;
        let key =
            client.options.keys.matching(Plane::Data, collection, partition, pattern).map_err(invalid)?;
        let call = Call { timeout: client.options.deadline, ..client.call(key, parameters) };
        let (collection, repeats) = (Some(collection.clone()), Repeats::Harmless);
        Box::pin(client.ask(&Question { call, collection, rid: None, changes: false, repeats })).await
    }
}

/// Returns the time to which all partitions have resolved a moment.
fn common(moment: Moment, pages: &[UndoPage], resolved: impl Fn(&UndoPage) -> &String) -> Option<Moment> {
    let [first, last] = [pages.iter().map(&resolved).min()?, pages.iter().map(&resolved).max()?];
    match (moment, first.parse().ok()?, last.parse().ok()?) {
        (Moment::Age(_), Moment::Time(first), Moment::Time(last)) => {
            (last < first + SAME_CLOCK).then_some(first.into())
        }
        _ => Some(moment),
    }
}

fn malformed() -> ClientError {
    ClientError::Malformed("invalid page of an undo".to_owned())
}
