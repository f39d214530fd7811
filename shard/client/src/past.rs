//! Reads of an earlier state.

use std::time::Instant;

use futures_util::{StreamExt, stream};
use odgm_shard_protocol::model::Moment;
use odgm_shard_protocol::object::{CollectionName, ObjectId, Partition};
use odgm_shard_protocol::protocol::past::EARLIEST;
use odgm_shard_protocol::protocol::{Plane, parameters};
use odgm_transport::session::Call;

use super::error::invalid;
use super::{ClientError, Collection, Found, GridClient, Lister, Result};

/// Number of partitions that are asked at a time.
const CONCURRENCY: usize = 16;

/// A collection as it was at one moment. See [`Collection::at`].
#[derive(Debug, Clone)]
pub struct Past(Collection<'static>);

impl Collection<'_> {
    /// Returns a handle that reads the state of a time, or of this long before the call. Sends no request.
    ///
    /// Its reads are exact, or fail with `COMPACTED`, and [`ClientError::earliest`] has the earliest possible time.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(robots: odgm::Collection<'_>) -> odgm::Result<()> {
    /// let earlier = robots.at(Duration::from_secs(600));
    /// println!("{} robots, r7: {:?}", earlier.list("*").totals().await?.count, earlier.get("r7").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn at(&self, moment: impl Into<Moment>) -> Past {
        Past(Collection::new(self.client.at(Some(moment.into())), self.name.clone()))
    }
}

impl Past {
    /// Like [`Collection::get`].
    ///
    /// # Errors
    /// `COMPACTED` if the state is not retained, `INVALID_PARAMETER` for a time in the future, and `UNSUPPORTED` if the
    /// collection keeps no earlier states.
    pub async fn get(&self, key: &str) -> Result<Option<Found>> {
        self.0.get(key).await
    }

    /// Like [`Collection::list`], without indexes. Its pages fail like [`Past::get`].
    pub fn list(&self, pattern: &str) -> Lister<'static> {
        self.0.list(pattern)
    }
}

impl GridClient {
    /// Returns a clone whose gets and lists read the state of a moment.
    #[doc(hidden)]
    #[must_use]
    pub fn at(&self, moment: Option<Moment>) -> Self {
        let mut client = self.clone();
        client.moment = moment.map(|moment| std::sync::Arc::new((moment, Instant::now())));
        client
    }

    /// Checks that all partitions still have that state, so that a list fails before it returns a part.
    ///
    /// # Errors
    /// As [`Past::get`].
    #[doc(hidden)]
    pub async fn check_moment(&self, collection: &CollectionName, pattern: &str) -> Result<()> {
        if self.moment.is_none() {
            return Ok(());
        }
        let pattern = &if pattern.contains('*') { pattern.to_owned() } else { format!("{pattern}/**") };
        let check = |partition: Partition| async move {
            let key =
                self.options.keys.matching(Plane::Data, collection, partition, pattern).map_err(invalid)?;
            let of_no_keys = self.call(key, &[("start", "0"), ("stop", "0"), ("end", "1")]);
            self.page(Plane::Data, (collection, partition), of_no_keys).await.map(drop)
        };
        ask_all(self.partitions_of(collection, pattern).await?, check).await.map(drop)
    }

    /// Adds the client's moment to one attempt of a read.
    pub(super) fn with_moment(&self, mut call: Call) -> Call {
        if let Some((moment, named)) = self.moment.as_deref() {
            let at = parameters::join([("at", moment.after(named.elapsed()).to_string())]);
            call.parameters =
                if call.parameters.is_empty() { at } else { format!("{};{at}", call.parameters) };
        }
        call
    }

    /// Returns the partitions that can have matching keys.
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn partitions_of(&self, collection: &CollectionName, pattern: &str) -> Result<Vec<Partition>> {
        let meta = self.meta(collection).await?;
        Ok(match object_of(pattern) {
            Some(object) => vec![meta.partition(&object)],
            None => (0..meta.partitions).map(Partition).collect(),
        })
    }
}

fn object_of(pattern: &str) -> Option<ObjectId> {
    ObjectId::parse(pattern.split('/').next()?).ok()
}

/// Returns the results of all partitions. Of several `COMPACTED` refusals, returns the one whose time all accept.
pub(super) async fn ask_all<T, F>(partitions: Vec<Partition>, ask: impl Fn(Partition) -> F) -> Result<Vec<T>>
where
    F: Future<Output = Result<T>>,
{
    let mut replies = stream::iter(partitions).map(ask).buffered(CONCURRENCY);
    let (mut results, mut compacted) = (Vec::new(), Vec::new());
    while let Some(reply) = replies.next().await {
        match reply {
            Err(ClientError::Refused(refused)) if refused.facts.contains_key(EARLIEST) => {
                compacted.push(refused)
            }
            reply => results.push(reply?),
        }
    }
    let latest = compacted.into_iter().max_by_key(|refused| refused.facts[EARLIEST].to_string());
    latest.map_or(Ok(results), |refused| Err(ClientError::Refused(refused)))
}
