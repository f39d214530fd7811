//! The source or the target collection, in the incarnation that an attempt works with.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_client::copy::{CopyOptions, Feed, Fence, Loader, Reader, Takeover};
use odgm_shard_client::{
    ClientError, Consistency, GridClient, Identity, Lister, Lock, Page, Place, Selected,
};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::cluster::program::MARKED_LOCKS;
use odgm_shard_server::ntp::unix_ms;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::Declaration;

use crate::problem::{At, Problem, Retry, Side};
use crate::subset::Subset;

/// How long a copy waits for an unavailable partition before the problem is reported.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
/// Size of the events that wait to be written, for all partitions together.
const FEED_BYTES: usize = 32 << 20;

#[derive(Debug)]
pub(crate) struct End {
    pub(crate) side: Side,
    pub(crate) client: GridClient,
    pub(crate) name: CollectionName,
    pub(crate) identity: Identity,
    pub(crate) subset: Subset,
    /// In a source whose deletes the target does not follow: the captures of the target.
    pub(crate) kept: Option<Kept>,
    /// The lock under which the target is written, if its cluster supports that.
    pub(crate) fence: Option<Fence>,
    /// When the last successful check of the identity began. Held during a check.
    checked: tokio::sync::Mutex<Instant>,
    /// The lineage that the check returned.
    lineage: Mutex<Option<String>>,
}

/// The deadlines under `--keep-deleted`.
#[derive(Debug, Clone)]
pub(crate) struct Kept(CapturedNames);

impl Kept {
    /// A key has no deadline, unless it is a sample of one of the target's series.
    pub(crate) fn deadline(&self, key: &ObjectKey) -> u64 {
        let of_sample = |time| Some(unix_ms(time) + millis(self.0.retention(key)?));
        series::time_of(key).and_then(of_sample).unwrap_or(0)
    }
}

impl End {
    pub(crate) async fn find(
        side: Side,
        client: &GridClient,
        name: &CollectionName,
        subset: &Subset,
    ) -> Result<Self, Problem> {
        let checked = Instant::now().into();
        let identity = client.identity(name, None).await.at(side)?;
        let lineage = identity.lineage.clone().into();
        Ok(End {
            side,
            client: client.clone(),
            name: name.clone(),
            identity,
            subset: subset.clone(),
            kept: None,
            fence: None,
            checked,
            lineage,
        })
    }

    pub(crate) async fn keep_deleted_in(&mut self, target: &End) -> Result<(), Problem> {
        self.kept =
            Some(Kept(CapturedNames::new(&target.client.captures(&target.name).await.at(target.side)?)));
        Ok(())
    }

    pub(crate) fn partitions(&self) -> u32 {
        self.identity.meta.partitions.max(1)
    }

    pub(crate) fn lineage(&self) -> Option<String> {
        self.lineage.lock().unpoisoned().clone()
    }

    /// Fails if this is the same collection as `source`.
    pub(crate) fn check_is_not(&self, source: &End) -> Result<(), Problem> {
        if (&self.name, &self.identity.meta.incarnation) != (&source.name, &source.identity.meta.incarnation)
        {
            return Ok(());
        }
        let message = format!("collection {} is the source itself; use another context, or --as", self.name);
        Err(self.side.problem(Retry::Never, &message))
    }

    /// Fails if the collection is gone or has changed its identity. The next attempt then decides how to go on.
    /// Concurrent callers share a request.
    pub(crate) async fn check_identity(&self) -> Result<(), Problem> {
        let called = Instant::now();
        let mut checked = self.checked.lock().await;
        if *checked > called {
            return Ok(());
        }
        let (began, known) = (Instant::now(), &self.identity);
        let now = self.client.identity(&self.name, self.lineage().as_deref()).await.at(self.side)?;
        let change = if now.diverged {
            "is on another copy of its disk"
        } else if now.meta.incarnation != known.meta.incarnation {
            "has a new incarnation"
        } else if now.origin.is_some() && now.origin != known.origin {
            "has a new origin"
        } else if self.side == Side::Target && now.promotions != known.promotions {
            "was promoted"
        } else if self.side == Side::Target && now.formats > known.formats {
            "is in a cluster that was upgraded"
        } else {
            *checked = began;
            *self.lineage.lock().unpoisoned() = now.lineage;
            return Ok(());
        };
        Err(self.side.problem(Retry::NewAttempt, &format!("collection {} {change}", self.name)))
    }

    /// Calls `changed` when a node appears or disappears, as it does when it restarts or the link fails.
    pub(crate) fn watch_nodes(
        &self,
        changed: impl Fn() + Send + Sync + 'static,
    ) -> Result<Box<dyn Declaration>, Problem> {
        let nodes = KeyExpr::try_from(format!("{}/@live/node/*", self.client.options().keys.root()));
        let watch = self
            .client
            .session()
            .watch(&nodes.expect("the root is a valid key"), Arc::new(move |_, _| changed()));
        watch.map_err(ClientError::from).at(self.side)
    }

    pub(crate) async fn feed(&self, partition: Partition, from: Place) -> Result<Feed, Problem> {
        let client = self.client.clone().with_buffer(FEED_BYTES / self.partitions().max(8) as usize);
        Feed::matching(&client, &self.name, &self.subset.pattern(), partition, from).await.at(self.side)
    }

    /// Ends the writes of earlier mirrors. Returns the fence, or `None` if the cluster does not support that.
    pub(crate) async fn take_over(&self, lock: &Lock, takeover: Takeover) -> Result<Option<Fence>, Problem> {
        if self.identity.formats < MARKED_LOCKS {
            return Ok(None);
        }
        let fence =
            Some(Fence { sequence: u128::from_be_bytes(lock.incarnation()) as u64, token: lock.token() });
        match self.loader(fence).await?.take_over(takeover).await {
            // This partition has not learned of the upgrade yet.
            Err(error) if error.code() == Some(Code::Unsupported) => {
                Err(self.side.problem(Retry::NewAttempt, &error.to_string()))
            }
            taken => taken.map(|()| fence).at(self.side),
        }
    }

    pub(crate) async fn is_empty(&self) -> Result<bool, Problem> {
        for partition in (0..self.partitions()).map(Partition) {
            let page = self.keys(partition, 1).next_page().await.at(self.side)?;
            if page.is_some_and(|page| !page.objects.is_empty()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lists the keys of a partition without their values.
    pub(crate) fn keys(&self, partition: Partition, page: usize) -> Lister<'static> {
        self.client.list(Selected {
            collection: self.name.clone(),
            pattern: self.subset.pattern(),
            partition: Some(partition),
            values: false,
            consistency: Consistency::Strongest,
            page,
            find: None,
        })
    }

    pub(crate) fn reader(&self, partition: Partition, pattern: &str) -> Reader {
        Reader::new(&self.client, &self.name, partition, pattern, options())
    }

    pub(crate) async fn loader(&self, fence: Option<Fence>) -> Result<Loader, Problem> {
        let mut options = options();
        (options.fence, options.per_key) = (fence, !self.subset.is_whole());
        Loader::new(&self.client, &self.name, options).await.at(self.side)
    }
}

/// Returns the next page, from a new view if the reader's view was lost. The changes between the views are
/// replayed afterwards, so the copy need not start again.
pub(crate) async fn next_page(reader: &mut Reader) -> Result<Option<Page>, ClientError> {
    match reader.next_page().await {
        Err(error) if error.code() == Some(Code::Compacted) => reader.next_page().await,
        page => page,
    }
}

fn options() -> CopyOptions {
    let mut options = CopyOptions::default();
    options.max_outage = MAX_OUTAGE;
    options
}
