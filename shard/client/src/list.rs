//! Lists, with filters and aggregates that the nodes evaluate.

use std::marker::PhantomData;
use std::ops::Range;
use std::time::Duration;

use odgm_shard_protocol::model::series::Thinning;
use odgm_shard_protocol::model::{Accumulator, Aggregates, Comparison, Number, Operator, Pointer};
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::{Cause, Code};

use super::ordered::Ordered;
use super::page::{Find, Page, Pages, Selected};
use super::{ClientError, GridClient, Result};

/// A list in progress. Call its builder methods before the first page is fetched.
///
/// The nodes evaluate [filters](Lister::filter), [indexes](Lister::index) and [totals](Lister::totals), so
/// only the results are transferred.
///
/// ```no_run
/// use odgm::Operator;
///
/// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
/// let idle = robots.list("*").filter("/status", Operator::Eq, "idle");
/// let mut low = idle.filter("/battery", Operator::Lt, 20);
/// while let Some(page) = low.next_page().await? {
///     page.objects.iter().for_each(|robot| println!("{}", robot.key));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Lister<'a> {
    /// Nothing is borrowed; the parameter remains for programs that name it.
    lifetime: PhantomData<&'a ()>,
    pages: Pages,
    /// The problem with an argument of a builder method.
    invalid: Option<String>,
    /// `None` until the first page is requested.
    progress: Option<Progress>,
    /// The number of partitions that `progress` refers to.
    partitions: u32,
}

#[derive(Debug)]
enum Progress {
    /// The remaining partitions, and the cursor in the first of them.
    InTurn(Range<u32>, Option<String>),
    /// Whether no page was returned yet, and the merge of the partitions.
    Ordered(bool, Ordered),
}

/// The aggregates of a list. Each is `None` unless it was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of keys, including those without a number to aggregate.
    pub count: u64,
    /// The sum, which is exact for integers. Also `None` if it overflowed a float.
    pub sum: Option<Number>,
    /// The smallest number. Also `None` if there is no number.
    pub min: Option<Number>,
    /// The largest number. Also `None` if there is no number.
    pub max: Option<Number>,
}

impl GridClient {
    /// Lists the selected keys. No request is sent until the first page is fetched.
    pub fn list(&self, selected: Selected) -> Lister<'static> {
        Lister {
            lifetime: PhantomData,
            pages: Pages::new(self.clone(), selected),
            invalid: None,
            progress: None,
            partitions: 0,
        }
    }

    /// Returns the number of selected keys.
    ///
    /// # Errors
    /// As [`Lister::next_page`].
    pub async fn count(&self, selected: Selected) -> Result<u64> {
        Ok(self.list(selected).totals().await?.count)
    }
}

impl Lister<'_> {
    /// Lets the pattern be the own name of a captured key.
    pub(super) fn with_own_names(mut self) -> Self {
        self.pages.resolved = Some(std::sync::OnceLock::new());
        self
    }

    /// Keeps only the keys whose JSON value has a field at `pointer` that compares to `value` in this way.
    /// All conditions must hold; up to 16 are allowed. The node uses an index if one fits.
    #[must_use]
    pub fn filter(mut self, pointer: &str, operator: Operator, value: impl Into<serde_json::Value>) -> Self {
        match Comparison::new(pointer, operator, &value.into().to_string()) {
            Ok(condition) => return self.matching(condition),
            Err(problem) => self.invalid = Some(format!("invalid condition on {pointer:?}: {problem}")),
        }
        self
    }

    /// Like [`Lister::filter`], for a condition that was parsed from text such as `/battery < 20`.
    #[must_use]
    pub fn matching(mut self, condition: Comparison) -> Self {
        match std::mem::take(&mut self.pages.filter).and(condition) {
            Ok(filter) => self.pages.filter = filter,
            Err(problem) => self.invalid = Some(problem),
        }
        self
    }

    /// Keeps only the ids from `start` on or, if the pattern names one object, its entries from that name on.
    #[must_use]
    pub fn start(mut self, start: impl Into<String>) -> Self {
        self.pages.range.start = Some(start.into());
        self
    }

    /// Like [`Lister::start`], for the names before `stop`.
    #[must_use]
    pub fn stop(mut self, stop: impl Into<String>) -> Self {
        self.pages.range.stop = Some(stop.into());
        self
    }

    /// Lists in descending order. Not for an index query. Nodes before version 0.5 refuse this with `INVALID_PARAMETER`.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.pages.is_reversed = true;
        self
    }

    /// Thins out the entries of one object of a series to the last in each interval or, with the JSON pointer `of`,
    /// to the count, minimum, maximum and mean of that number.
    #[must_use]
    pub fn step(mut self, step: Duration, of: Option<&str>) -> Self {
        match of.map(|of| Pointer::parse(of).ok_or(of)).transpose() {
            Ok(of) => self.pages.thinning = Some(Thinning { step, of }),
            Err(of) => self.invalid = Some(format!("invalid pointer {of:?}: expected {}", Pointer::SYNTAX)),
        }
        self
    }

    /// Starts the list of one object of a series at its newest `count` samples, or intervals of a [step](Lister::step).
    /// Samples that arrive meanwhile may follow. Nodes before version 0.4 refuse this with `INVALID_PARAMETER`.
    #[must_use]
    pub fn last(mut self, count: u32) -> Self {
        self.pages.last = Some(count);
        self
    }

    /// Keeps only the objects that an index finds, and lists them in index order.
    ///
    /// The collection must have the index; [`GridClient::admin`] shows how to create one.
    ///
    /// ```no_run
    /// use odgm::client::Find;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let below_20 = Find { index: "battery".to_owned(), lt: Some("20".to_owned()), ..Find::default() };
    /// let mut emptiest_first = robots.list("*").index(below_20);
    /// while let Some(page) = emptiest_first.next_page().await? {
    ///     page.objects.iter().for_each(|robot| println!("{}", robot.key));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn index(mut self, find: Find) -> Self {
        self.pages.selected.find = Some(find);
        self
    }

    /// Requests the sum of the numbers at a JSON pointer from [`Lister::totals`].
    #[must_use]
    pub fn sum(self, pointer: &str) -> Self {
        self.aggregate(pointer, |aggregates| &mut aggregates.sum)
    }

    /// Requests the smallest number at a JSON pointer from [`Lister::totals`].
    #[must_use]
    pub fn min(self, pointer: &str) -> Self {
        self.aggregate(pointer, |aggregates| &mut aggregates.min)
    }

    /// Requests the largest number at a JSON pointer from [`Lister::totals`].
    #[must_use]
    pub fn max(self, pointer: &str) -> Self {
        self.aggregate(pointer, |aggregates| &mut aggregates.max)
    }

    fn aggregate(mut self, pointer: &str, field: fn(&mut Aggregates) -> &mut Option<Pointer>) -> Self {
        match Pointer::parse(pointer) {
            Some(pointer) => *field(&mut self.pages.aggregates) = Some(pointer),
            None => self.invalid = Some(format!("invalid pointer {pointer:?}: expected {}", Pointer::SYNTAX)),
        }
        self
    }

    /// Returns the next page, or `None` at the end. A page may be empty. Cancel-safe.
    ///
    /// The keys of all partitions are in one order: by id and entry name or, in an index query, by indexed value. Pages
    /// are therefore short: each ends where another partition continues. If the
    /// collection is repartitioned meanwhile, the list continues with the keys that it has not returned.
    ///
    /// # Errors
    /// Fails if an argument of a builder method was invalid, if the cluster refuses the request, or with
    /// [`ClientError::Unknown`] if no complete page arrives in time.
    pub async fn next_page(&mut self) -> Result<Option<Page>> {
        // Most pages have one or two keys that have already arrived, and starting a request's future costs more.
        if let Some(Progress::Ordered(false, ordered)) = &mut self.progress
            && let Some(page) = ordered.take(&self.pages)
        {
            return Ok(Some(page));
        }
        loop {
            match self.advance().await {
                Err(error) if error.is_misdirected() && self.has_other_layout().await? => {
                    self.start_again(error).await?
                }
                page => return page,
            }
        }
    }

    /// Returns the next page, and those after it that need no further request. The result is empty at the end.
    ///
    /// # Errors
    /// As [`Lister::next_page`].
    pub async fn next_pages(&mut self) -> Result<Vec<Page>> {
        let mut pages = Vec::from_iter(self.next_page().await?);
        if let Some(Progress::Ordered(_, ordered)) = &mut self.progress {
            pages.extend(std::iter::from_fn(|| ordered.take(&self.pages)));
        }
        Ok(pages)
    }

    /// Returns the approximate size of the keys that were received but not returned yet.
    pub fn held_bytes(&self) -> usize {
        if let Some(Progress::Ordered(_, ordered)) = &self.progress { ordered.held_bytes } else { 0 }
    }

    /// Returns how many ROS messages the filter and the aggregates have skipped, because they do not match their type.
    pub fn undecodable(&self) -> u64 {
        self.pages.undecodable.load(std::sync::atomic::Ordering::Relaxed)
    }

    async fn advance(&mut self) -> Result<Option<Page>> {
        loop {
            match &mut self.progress {
                None => {
                    let partitions = self.partitions().await?;
                    self.partitions = partitions.end;
                    self.progress = Some(match partitions.len() {
                        ..=1 => Progress::InTurn(partitions, None),
                        _ => Progress::Ordered(true, Ordered::new(partitions.end, None)),
                    });
                }
                Some(Progress::Ordered(is_unstarted, ordered)) => {
                    match ordered.next_page(&self.pages).await {
                        Err(ClientError::Refused(refused))
                            if *is_unstarted
                                && refused.code == Code::InvalidParameter
                                && refused.cause() == Some(Cause::UnknownParameter("indexed")) =>
                        {
                            tracing::warn!(
                                "a node runs an earlier version; listing each partition in its own index order"
                            );
                            self.progress = Some(Progress::InTurn(0..self.partitions, None));
                        }
                        page => return page.inspect(|_| *is_unstarted = false),
                    }
                }
                Some(Progress::InTurn(partitions, _)) if partitions.start == partitions.end => {
                    return Ok(None);
                }
                Some(Progress::InTurn(partitions, cursor)) => {
                    let (partition, limit) = (Partition(partitions.start), self.pages.selected.page);
                    let (objects, end) = self.pages.fetch(partition, cursor.as_deref(), limit, &[]).await?;
                    self.pages.check_layout(&end, self.partitions)?;
                    partitions.start += u32::from(end.next.is_none());
                    *cursor = end.next;
                    return Ok(Some(Page {
                        partition,
                        revision: end.revision,
                        incarnation: end.incarnation,
                        objects,
                    }));
                }
            }
        }
    }

    async fn has_other_layout(&self) -> Result<bool> {
        Ok(self.pages.selected.partition.is_none() && self.partitions().await?.end != self.partitions)
    }

    /// Continues in the new partitions of the collection, without the keys that were returned.
    async fn start_again(&mut self, cause: ClientError) -> Result<()> {
        if self.pages.only_key().is_some() {
            self.progress = None;
            return Ok(());
        }
        let partitions = self.partitions().await?.end;
        let cursor = match self.progress.as_ref().ok_or(cause)? {
            Progress::Ordered(_, ordered) => ordered.cursor(),
            Progress::InTurn(_, cursor) => cursor.clone(),
        };
        self.progress = Some(Progress::Ordered(false, Ordered::new(partitions, cursor)));
        self.partitions = partitions;
        Ok(())
    }

    /// Counts and aggregates the whole list on the nodes, without transferring any key. A partition that
    /// takes more than half of the client's deadline is evaluated in several views.
    ///
    /// ```no_run
    /// use odgm::Operator;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let idle = robots.list("*").filter("/status", Operator::Eq, "idle");
    /// let totals = idle.sum("/load").min("/battery").totals().await?;
    /// println!("{} robots carry {:?}; lowest battery: {:?}", totals.count, totals.sum, totals.min);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Lister::next_page`].
    pub async fn totals(&self) -> Result<Totals> {
        let mut partitions = self.partitions().await?;
        loop {
            let before = partitions.clone();
            match self.totals_of(partitions).await {
                Err(error) if error.is_misdirected() => {
                    partitions = Some(self.partitions().await?).filter(|now| *now != before).ok_or(error)?;
                }
                totals => return totals,
            }
        }
    }

    async fn totals_of(&self, partitions: Range<u32>) -> Result<Totals> {
        let unlimited = u64::MAX.to_string();
        let mut parameters = vec![("count", "1")];
        // A limit allows the node to reply with a cursor instead of timing out.
        parameters.extend(self.pages.evaluates().then_some(("limit", unlimited.as_str())));
        let (mut count, mut totals, mut has_overflowed) = (0, Accumulator::default(), false);
        for partition in partitions.clone().map(Partition) {
            let mut cursor = None;
            loop {
                let (_, end) = self.pages.request(partition, cursor.as_deref(), &parameters).await?;
                self.pages.check_layout(&end, partitions.end)?;
                count += end.count;
                has_overflowed |= end.sum == Some(None);
                totals.add([end.sum, end.min, end.max].map(Option::flatten));
                cursor = end.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        let [sum, min, max] = totals.result();
        Ok(Totals {
            count,
            sum: sum.filter(|_| self.pages.aggregates.sum.is_some() && !has_overflowed),
            min,
            max,
        })
    }

    /// Checks the arguments, and returns the partitions to list.
    async fn partitions(&self) -> Result<Range<u32>> {
        if let Some(problem) = &self.invalid {
            return Err(ClientError::Invalid(problem.clone()));
        }
        self.pages.resolve().await?;
        let Pages { client, selected, .. } = &self.pages;
        if selected.partition.is_none() && client.moment.is_some() {
            Box::pin(client.check_moment(&selected.collection, self.pages.pattern())).await?;
        }
        let only = match (selected.partition, self.pages.only_key()) {
            (Some(partition), _) => partition,
            (None, Some(key)) => client.meta(&selected.collection).await?.partition(&key.object),
            (None, None) => return Ok(0..client.meta(&selected.collection).await?.partitions),
        };
        Ok(only.0..only.0.saturating_add(1))
    }
}
