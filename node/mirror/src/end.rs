//! The source or the target collection, in the incarnation that an attempt works with.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use odgm_shard_client::copy::{CopyOptions, Feed, Fence, Loader, Reader, Takeover, Window};
use odgm_shard_client::{
    ClientError, Consistency, GridClient, Identity, Lister, Lock, Page, Place, Selected,
};
use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::{CollectionName, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_state::cluster::capture::CapturedNames;
use odgm_shard_state::cluster::program::{MARKED_LOCKS, ONE_JOURNAL, QUIET_ROBOTS};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::KeyExpr;
use odgm_transport::session::Declaration;

use crate::problem::{At, Problem, Retry, Side};
use crate::subset::Subset;
use crate::terms::Terms;

/// How long a copy waits for an unavailable partition before the problem is reported.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
/// Shorter than the delay after which zenoh repeats a failed attempt to connect.
const LINK_CHECK: Duration = Duration::from_millis(500);
/// Size of the events that wait to be written, for all partitions together.
const FEED_BYTES: usize = 32 << 20;

#[derive(Debug)]
pub(crate) struct End {
    pub(crate) side: Side,
    pub(crate) client: GridClient,
    pub(crate) name: CollectionName,
    pub(crate) identity: Identity,
    pub(crate) subset: Subset,
    /// In the source of a mirror, those of its target. In a sync, those of this side.
    pub(crate) terms: Terms,
    /// The lock under which the target is written, if its cluster supports that.
    pub(crate) fence: Option<Fence>,
    /// When the last successful check of the identity began, and the tag that it returned. Held during a check.
    checked: tokio::sync::Mutex<(Instant, Option<String>)>,
    /// The lineage that the check returned.
    lineage: Mutex<Option<String>>,
}

impl End {
    pub(crate) async fn find(
        side: Side,
        client: &GridClient,
        name: &CollectionName,
        subset: &Subset,
    ) -> Result<Self, Problem> {
        let began = Instant::now();
        let identity = client.identity(name, None).await.at(side)?;
        let checked = (began, identity.tag.clone()).into();
        let lineage = identity.lineage.clone().into();
        Ok(End {
            side,
            client: client.clone(),
            name: name.clone(),
            identity,
            subset: subset.clone(),
            terms: Terms::default(),
            fence: None,
            checked,
            lineage,
        })
    }

    /// Returns the terms of a mirror into this collection.
    pub(crate) async fn terms_as_target(&self, keeps_deleted: bool) -> Result<Terms, Problem> {
        let captures = match self.identity.capture.is_empty() {
            true => CapturedNames::default(),
            false => CapturedNames::new(&self.client.captures(&self.name).await.at(self.side)?),
        };
        Ok(Terms {
            keeps_deleted,
            keeps_extra: keeps_deleted,
            captures,
            is_upgraded: self.is_upgraded(),
            ..Terms::default()
        })
    }

    /// Sets the terms of a mirror from this collection.
    pub(crate) async fn adopt_terms(&mut self, target: &End, keeps_deleted: bool) -> Result<(), Problem> {
        self.terms = Terms {
            source_captures: self.terms_as_target(false).await?.captures,
            is_robot: !self.subset.is_whole(),
            source_drops_oldest: self.identity.drop_oldest,
            ..target.terms_as_target(keeps_deleted).await?
        };
        Ok(())
    }

    /// Returns whether all nodes run version 0.4 or later, for good.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.identity.formats >= ONE_JOURNAL
    }

    /// Returns whether all nodes run version 0.5 or later, for good.
    pub(crate) fn knows_quiet_robots(&self) -> bool {
        self.identity.formats >= QUIET_ROBOTS
    }

    /// Describes a prefix that matches nothing, with an id that does exist if the login may read one.
    pub(crate) async fn explain_no_match(&self) -> String {
        let message =
            format!("no object of collection {} begins with {:?} yet", self.name, self.subset.prefix);
        for partition in (0..self.partitions()).map(Partition) {
            let Ok(Some(page)) = self.list("*".to_owned(), partition, 1).next_page().await else { break };
            if let Some(listed) = page.objects.first() {
                return format!("{message}; it has ids such as {:?}", listed.key.object.as_str());
            }
        }
        message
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
        if checked.0 > called {
            return Ok(());
        }
        let (began, known) = (Instant::now(), &self.identity);
        let lineage = self.lineage();
        if let Some(tag) = &checked.1
            && let Some(lineage) =
                self.client.confirm_identity(&self.name, lineage.as_deref(), tag).await.at(self.side)?
        {
            checked.0 = began;
            *self.lineage.lock().unpoisoned() = lineage;
            return Ok(());
        }
        let now = self.client.identity(&self.name, lineage.as_deref()).await.at(self.side)?;
        let change = if now.diverged {
            "is on another copy of its disk"
        } else if now.meta.incarnation != known.meta.incarnation {
            "has a new incarnation"
        } else if now.origin.is_some() && now.origin != known.origin {
            "has a new origin"
        } else if self.side == Side::Target && now.promotions != known.promotions {
            "was promoted"
        } else if self.side != Side::Source && now.tag.is_some() && now.ancestors != known.ancestors {
            "was restored or promoted"
        } else if self.side == Side::Site && now.role == CollectionRole::Standby && now.role != known.role {
            "has become a standby"
        } else if now.origin.is_some() && now.capture != known.capture {
            "has new captures"
        } else if self.side != Side::Source && now.formats > known.formats {
            "is in a cluster that was upgraded"
        } else {
            *checked = (began, now.tag);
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

    /// Like [`End::watch_nodes`], but only for the connection, because a watch sends a query every second.
    pub(crate) async fn watch_link(&self, changed: impl Fn()) -> Infallible {
        let session = self.client.session();
        let mut known = session.connections();
        loop {
            odgm_transport::uptime::pause(LINK_CHECK).await;
            if std::mem::replace(&mut known, session.connections()) != known {
                changed();
            }
        }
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
        match self.loader(fence, None).await?.take_over(takeover).await {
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
        self.list(self.subset.pattern(), partition, page)
    }

    fn list(&self, pattern: String, partition: Partition, page: usize) -> Lister<'static> {
        self.client.list(Selected {
            collection: self.name.clone(),
            pattern,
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

    pub(crate) async fn loader(
        &self,
        fence: Option<Fence>,
        window: Option<Arc<Window>>,
    ) -> Result<Loader, Problem> {
        let mut options = options();
        (options.fence, options.per_key) = (fence, !self.subset.is_whole());
        Loader::sharing(&self.client, &self.name, options, window).await.at(self.side)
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
