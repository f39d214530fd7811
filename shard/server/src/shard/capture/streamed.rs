//! Runs a get on captured keys that may have many replies: first from the captured keys, then from their earlier keys.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use odgm_shard_protocol::protocol::{Code, Plane, Refusal};
use odgm_transport::session::ReplyStream;
use odgm_transport::{KeyExpr, Session};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::answering;
use super::earlier::EarlierGet;
use super::earlier_names::Earlier;
use super::inbox::{CaptureInbox, Get};
use super::wanted::Wanted;
use crate::Error;
use crate::containment::contain;
use crate::runtime::Runtime;
use crate::shard::budget::Reservation;
use crate::shard::handler::RequestHandler;
use crate::shard::refusal;
use crate::state::{Horizon, ObjectView};

/// Time after which a stream lets another one start.
const SLOW_STREAM: Duration = Duration::from_secs(1);

/// Dropping it ends the query, which may block.
struct StreamedGet<R: Runtime> {
    handler: Arc<RequestHandler<R>>,
    wanted: Wanted,
    horizon: Option<Horizon>,
    replies: ReplyStream,
    stop: CancellationToken,
    timeout: Duration,
    /// An uptime.
    deadline: Duration,
    _reservation: Reservation,
}

impl<R: Runtime> RequestHandler<R> {
    pub(super) async fn stream_captured(
        self: Arc<Self>,
        session: &Arc<dyn Session>,
        inbox: Arc<CaptureInbox>,
        get: Get,
        horizon: Option<Horizon>,
        stop: CancellationToken,
    ) {
        let mut wanted = match contain(|| Wanted::parse(inbox, &get, R::wall_clock())) {
            Ok(Ok(wanted)) => wanted,
            Ok(Err(refused)) | Err(refused) => return self.refuse(Plane::Data, get.query, refused),
        };
        if wanted.is_for_subscriber {
            wanted.answering = Box::pin(answering::find::<R>(session, &wanted)).await;
        }
        let limits = self.limits.borrow().clone();
        let timeout = wanted.timeout.unwrap_or(limits.list_timeout);
        let deadline = R::uptime() + timeout;
        let Ok(mut permit) = R::timeout(limits.timeout, self.budget.stream_permit()).await else {
            return self.refuse(Plane::Data, get.query, refusal::busy("too many lists are being streamed"));
        };
        let earlier = EarlierGet::of(&wanted.inbox, &get).filter(|_| !wanted.leaves(&wanted.keys));
        let (replies, _reservation) = (get.query.stream(), get._reservation);
        let get =
            StreamedGet { handler: self, wanted, horizon, replies, stop, timeout, deadline, _reservation };
        let mut streamed = Box::pin(get.run(session, earlier));
        if R::timeout(SLOW_STREAM, &mut streamed).await.is_err() {
            permit.mark_slow();
            streamed.await;
        }
    }
}

impl<R: Runtime> StreamedGet<R> {
    async fn run(self, session: &Arc<dyn Session>, earlier: Option<EarlierGet>) {
        let Wanted { inbox, keys, .. } = &self.wanted;
        let (name, is_wild) = (keys.clone(), keys.contains('*'));
        let searches = is_wild && earlier.is_some();
        let spellings = if searches {
            Earlier::of(&inbox.collection, &inbox.captures.borrow(), keys)
        } else {
            Vec::new()
        };
        let earlier = earlier.filter(|_| !is_wild || !spellings.is_empty());
        let first = move || match (self.send_stored(), earlier) {
            (Ok((view, has_replied)), Some(earlier)) if is_wild || !has_replied => {
                Some((Arc::new(self), Arc::new(view), earlier))
            }
            (outcome, _) => {
                self.finish(outcome.map(drop));
                None
            }
        };
        let Some((this, view, earlier)) = R::blocking(first).await else { return };
        let outcome = match is_wild {
            true => this.search(session, &earlier, view, spellings).await,
            false => this.send_earlier(session, &earlier, vec![name]).await,
        };
        R::blocking(move || this.finish(outcome)).await;
    }

    fn check(&self) -> crate::Result<()> {
        let is_over = self.stop.is_cancelled() || R::uptime() > self.deadline;
        if is_over { Err(Error::Timeout(self.timeout)) } else { Ok(()) }
    }

    fn view(&self) -> Result<ObjectView, Refusal> {
        let view = self.handler.view(self.horizon.clone())?;
        match self.wanted.at {
            Some(moment) if !self.wanted.leaves(&self.wanted.keys) => self.handler.view_at(view, moment),
            _ => Ok(view),
        }
    }

    /// Returns what was read, and whether there was any reply. Blocks.
    fn send_stored(&self) -> Result<(ObjectView, bool), Refusal> {
        let (view, has_replied) = (self.view()?, Cell::new(false));
        let reply = |reply| {
            has_replied.set(true);
            self.replies.send(reply).is_ok()
        };
        contain(|| self.handler.send_captured(&view, &self.wanted, &reply, &|| self.check()))??;
        Ok((view, has_replied.get()))
    }

    /// Answers a wildcard from the earlier keys of this partition.
    async fn search(
        self: &Arc<Self>,
        session: &Arc<dyn Session>,
        get: &EarlierGet,
        view: Arc<ObjectView>,
        spellings: Vec<Earlier>,
    ) -> Result<(), Refusal> {
        for spelling in spellings.into_iter().map(Arc::new) {
            let mut after = None;
            loop {
                let (this, spelling, view) = (self.clone(), spelling.clone(), view.clone());
                let search = move || {
                    let names = this.check().and_then(|()| spelling.next_names(&view, &mut after));
                    let names = names.map_err(refusal::of)?.into_iter();
                    Ok((names.filter(|name| this.wanted.includes(name)).collect(), after))
                };
                let names;
                (names, after) = R::blocking(move || contain(search).flatten()).await?;
                self.send_earlier(session, get, names).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn send_earlier(
        self: &Arc<Self>,
        session: &Arc<dyn Session>,
        get: &EarlierGet,
        names: Vec<KeyExpr<'static>>,
    ) -> Result<(), Refusal> {
        let mut replies = Box::pin(get.replies(&self.handler, session, names));
        while let Some(Some(reply)) = self.stop.run_until_cancelled(replies.next()).await {
            let unknown = || Refusal::new(Code::Unavailable, "another partition has not answered");
            let sample = reply.map_err(|error| Refusal::decode(&error).unwrap_or_else(unknown))?;
            let this = self.clone();
            R::blocking(move || this.replies.send(Ok(sample)))
                .await
                .map_err(|error| refusal::of(error.into()))?;
        }
        self.check().map_err(refusal::of)
    }

    /// Blocks.
    fn finish(&self, outcome: Result<(), Refusal>) {
        let metrics = &self.handler.metrics;
        match outcome {
            Ok(()) => metrics.reads_ok(Plane::Data).increment(1),
            Err(refused) => {
                metrics.refused(Plane::Data.name(), refused.code.name());
                // An error means that the caller is gone.
                let _ = self.replies.send(refused.reply_to("", Uuid::new_v4));
            }
        }
    }
}
