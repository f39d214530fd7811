//! The exchanger task of a replica: initiates exchanges with replicas that have higher ids, and runs the
//! table's periodic maintenance.
//!
//! It starts an exchange every interval, and immediately when a replica becomes reachable. Replicas that do
//! not exchange every interval do so once they stop sending entries, because a message may have been lost
//! without a visible link failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, join3};
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant as _;
use tokio_util::sync::CancellationToken;

use super::context::{MstContext, is_fatal};
use super::exchange::Exchange;
use super::message::{self, Request, Response};
use super::options::ExchangePolicy;
use super::table::Written;
use super::traffic::Traffic;
use crate::Result;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::runtime::{Runtime, ntp64};

/// Timeout of one exchange request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of intervals after which replicas exchange even though entries are still being sent.
const MAX_INTERVALS_SENDING: u32 = 10;

/// Number of intervals to pause after an exchange in which a replica was out of disk space, because every
/// exchange resends all missing values.
const OUT_OF_SPACE_PAUSE_INTERVALS: u32 = 10;

/// Number of intervals after which a replica sends its marks of ROS topics again. It sends them more often for as many
/// intervals after a peer has appeared, whose replica starts some time later.
const TOPICS_INTERVALS: u64 = 60;
const TOPICS_INTERVALS_AFTER_RECONNECT: u64 = 2;

/// Tracks entries that were sent but not yet confirmed by an exchange; they are not acknowledged
/// individually.
#[derive(Debug, Default)]
struct Unconfirmed {
    /// Intervals since the first unconfirmed entry was sent.
    intervals: u32,
}

impl Unconfirmed {
    /// Called once per interval; returns whether an exchange is due. `more` is set if entries were sent since
    /// the last call.
    fn is_due(&mut self, more: bool) -> bool {
        if more || self.intervals > 0 {
            self.intervals += 1;
        }
        let due = self.intervals > 0 && (!more || self.intervals > MAX_INTERVALS_SENDING);
        if due {
            self.intervals = 0;
        }
        due
    }
}

/// The exchanger's state for one peer.
#[derive(Debug, Clone, Copy, Default)]
struct Peer {
    reachable: bool,
    /// Whether the peer has tombstones, whose removal requires agreement.
    has_tombstones: bool,
    /// Intervals until the next exchange may begin.
    pause: u32,
    /// Whether the peer has said what this replica has promised to it.
    has_recalled: bool,
}

/// The result of an exchange.
pub(super) struct Ended {
    /// Whether the peer has tombstones.
    has_tombstones: bool,
    /// Whether either side skipped a value for lack of disk space.
    is_partial: bool,
}

/// Runs exchanges with the other replicas until `stop` is cancelled.
pub(super) async fn run<R: Runtime>(
    context: Arc<MstContext>,
    lost: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let mut peers = context.router.links().watch();
    let mut known: BTreeMap<ReplicaId, Peer> = BTreeMap::new();
    let mut unconfirmed = Unconfirmed::default();
    let mut next = R::Instant::now();
    let mut since_reconnect = 0;
    // Whether another replica may have missed a deletion of this one. A floor shows that this is not the first start.
    let mut was_apart = context.retired.load(Ordering::Relaxed) > 0;
    while !context.has_failed() {
        peers.borrow_and_update();
        context.update_role();
        let is_due = R::Instant::now() >= next;
        if is_due {
            next = R::Instant::now() + context.options.interval;
            let is_unconfirmed = unconfirmed.is_due(context.has_sent.swap(false, Ordering::SeqCst))
                && context.policy() != ExchangePolicy::EachInterval;
            // The sender of a message dropped by a full queue is unknown, so exchange with all peers.
            if lost.swap(false, Ordering::SeqCst) || (is_unconfirmed && !planted(Bug::TrustSentChanges)) {
                context
                    .pending_exchanges
                    .lock()
                    .unpoisoned()
                    .extend(context.others().iter().map(|other| other.replica));
            }
            if let Err(error) = maintain::<R>(&context, was_apart).await {
                context.fail(&error);
                break;
            }
            since_reconnect += 1;
            let every = if since_reconnect < TOPICS_INTERVALS {
                TOPICS_INTERVALS_AFTER_RECONNECT
            } else {
                TOPICS_INTERVALS
            };
            if since_reconnect % every == 0 {
                send_topics::<R>(&context).await;
            }
        }
        let recalls = context.policy() == ExchangePolicy::EachInterval
            && !planted(Bug::ForgetPromise)
            && !planted(Bug::RecallOnce);
        let (mut partners, mut asked, mut witnesses) = (Vec::new(), Vec::new(), Vec::new());
        if context.is_placed() {
            for other in context.others() {
                let reachable = context.router.sees(other.node);
                was_apart |= !reachable;
                let peer = known.entry(other.replica).or_default();
                let reconnected = !std::mem::replace(&mut peer.reachable, reachable) && reachable;
                if reconnected {
                    since_reconnect = 0;
                }
                if reachable && is_due && !peer.has_recalled && recalls {
                    witnesses.push(other);
                }
                if peer.pause > 0 {
                    peer.pause -= u32::from(is_due);
                    continue;
                }
                // A replica with a lower id initiates the exchange, so it is asked to start one.
                let pending = is_due && context.pending_exchanges.lock().unpoisoned().remove(&other.replica);
                let regularly = is_due && context.policy() == ExchangePolicy::EachInterval;
                if reachable && other.replica > context.me && (reconnected || pending || regularly) {
                    partners.push(other);
                } else if reachable && other.replica < context.me && (reconnected || pending) {
                    asked.push(other);
                }
            }
        }
        let exchanges = partners.into_iter().map(|other| {
            let has_tombstones = peer_state(&known, other.replica).has_tombstones;
            let context = context.clone();
            async move { (other.replica, exchange_with::<R>(&context, other, has_tombstones).await) }
        });
        // These requests are acknowledged, so that a loss is detected.
        let requests = asked.into_iter().map(|other| {
            let context = context.clone();
            let has_tombstones = peer_state(&known, other.replica).has_tombstones;
            async move {
                let request = context.router.request(
                    other.node,
                    context.route(other.replica),
                    &message::nudge(),
                    REQUEST_TIMEOUT,
                );
                (other.replica, request.await.map(|_| Ended { has_tombstones, is_partial: false }))
            }
        });
        let recalls = witnesses.into_iter().map(|other| recall::<R>(&context, other));
        let round = join3(join_all(exchanges), join_all(requests), join_all(recalls));
        let Some((ended, answered, recalled)) = stop.run_until_cancelled(round).await else { break };
        for other in recalled.into_iter().flatten() {
            known.entry(other).or_default().has_recalled = true;
        }
        for (other, outcome) in ended.into_iter().chain(answered) {
            match outcome {
                Ok(Ended { has_tombstones, is_partial }) => {
                    let peer = known.entry(other).or_default();
                    peer.has_tombstones = has_tombstones;
                    if is_partial {
                        peer.pause = OUT_OF_SPACE_PAUSE_INTERVALS;
                        context.pending_exchanges.lock().unpoisoned().insert(other);
                    }
                }
                Err(error) if is_fatal(&error) => context.fail(&error),
                Err(_) if planted(Bug::ForgetFailedExchange) => {}
                Err(error) => {
                    tracing::debug!(group = %context.group, replica = %other, %error, "exchange failed");
                    context.pending_exchanges.lock().unpoisoned().insert(other);
                }
            }
        }
        let pause = async {
            tokio::select! {
                biased;
                () = R::sleep_until(next) => {}
                _ = peers.changed() => {}
                () = context.wake.notified() => {}
            }
        };
        if stop.run_until_cancelled(pause).await.is_none() {
            break;
        }
    }
}

fn peer_state(known: &BTreeMap<ReplicaId, Peer>, replica: ReplicaId) -> Peer {
    known.get(&replica).copied().unwrap_or_default()
}

/// Advances the clock past what this replica has promised to another, which ignores its messages until then. Only a
/// rebuilt replica can have forgotten that. Returns the other replica on success.
async fn recall<R: Runtime>(context: &Arc<MstContext>, other: ReplicaRecord) -> Option<ReplicaId> {
    let (route, request) = (context.route(other.replica), message::encode(&Request::Recall));
    let response = context.router.request(other.node, route, &request, REQUEST_TIMEOUT).await.ok()?;
    let Response::Recalled(promised) = message::decode(&response).ok()? else { return None };
    let context = context.clone();
    R::blocking(move || {
        let mut table = context.table.lock().unpoisoned();
        if table.clock() < promised {
            table.promise(promised).inspect_err(|error| context.fail(error)).ok()?;
        }
        Some(other.replica)
    })
    .await
}

async fn send_topics<R: Runtime>(context: &Arc<MstContext>) {
    let reading = context.clone();
    let messages = R::blocking(move || message::topics(&reading.table.lock().unpoisoned())).await;
    context.send_to_others(&messages);
}

/// Runs the table's periodic maintenance: adjusts deadlines and removes old tombstones.
async fn maintain<R: Runtime>(context: &Arc<MstContext>, was_apart: bool) -> Result<()> {
    let context = context.clone();
    R::blocking(move || {
        move_deadlines::<R>(&context)?;
        let mut table = context.table.lock().unpoisoned();
        let now = context.now::<R>(&mut table)?;
        if context.placement_changed.swap(false, Ordering::SeqCst) {
            table.placement_changed();
        }
        let is_refilling = context.is_filled.load(Ordering::SeqCst) || !context.is_full(context.node());
        let are_expected = context.policy() == ExchangePolicy::EachInterval || is_refilling && !was_apart;
        table.old_values().report(context.group, are_expected);
        if context.is_filled.swap(false, Ordering::SeqCst) {
            table.set_filled()?;
        }
        // The last entries of a former replica can arrive just before it is no longer listed.
        let is_unsure = context.router.may_have_unplaced(context.group);
        let was_unsure = context.was_unsure.swap(is_unsure, Ordering::SeqCst);
        match context.policy() {
            ExchangePolicy::EachInterval if is_unsure || was_unsure => table.keep_tombstones(now),
            ExchangePolicy::EachInterval if context.is_placed() => {
                let others = context.others().into_iter().map(|record| record.replica).collect();
                table.collect_tombstones_after(ntp64(context.router.notice_time()), &others, now)?;
            }
            ExchangePolicy::EachInterval => {}
            ExchangePolicy::OnReconnect { retain } => {
                table.collect_tombstones_until(now.saturating_sub(ntp64(retain)))?;
            }
        }
        context.update_digest(&table);
        Ok(())
    })
    .await
}

/// Rewrites this replica's keys with new deadlines after a wall-clock step, one page at a time so that client
/// writes can interleave.
fn move_deadlines<R: Runtime>(context: &MstContext) -> Result<()> {
    loop {
        let mut table = context.table.lock().unpoisoned();
        let now = context.now::<R>(&mut table)?;
        let moved = table.move_deadlines(now, context.options.writes.durability)?;
        let Some(Written { changes, entries, .. }) = moved else {
            context.moves_deadlines.store(false, Ordering::SeqCst);
            return Ok(());
        };
        let messages = message::push(&mut table, entries, now);
        (context.sink)(changes);
        context.update_digest(&table);
        drop(table);
        context.send_to_others(&messages);
    }
}

/// Runs one exchange.
pub(super) async fn exchange_with<R: Runtime>(
    context: &Arc<MstContext>,
    other: ReplicaRecord,
    has_tombstones: bool,
) -> Result<Ended> {
    let (mut exchange, mut counted) = (Exchange::new(other.replica), Traffic::default());
    let (agrees, were_full) = (context.policy() == ExchangePolicy::EachInterval, context.are_full(other));
    loop {
        let (stepped_in, mut stepping) = (context.clone(), exchange);
        let (stepped, request) = R::blocking(move || {
            let mut table = stepped_in.table.lock().unpoisoned();
            let agree = agrees && (has_tombstones || table.tombstones() > 0);
            let request = stepping.next(&mut table, agree, R::wall_clock());
            if matches!(request, Ok(None)) {
                stepped_in.last_contact.fetch_max(table.clock(), Ordering::Relaxed);
            }
            (stepping, request)
        })
        .await;
        exchange = stepped;
        context.count_traffic(exchange.traffic().since(counted));
        counted = exchange.traffic();
        let Some(request) = request? else {
            let (has_tombstones, is_partial) = (exchange.other_has_tombstones(), exchange.is_partial());
            if !is_partial {
                context.note_copy(other, were_full);
            }
            return Ok(Ended { has_tombstones, is_partial });
        };
        let response = context
            .router
            .request(other.node, context.route(other.replica), &request, REQUEST_TIMEOUT)
            .await?;
        let (table, mut stepping) = (context.clone(), exchange);
        let (stepped, answered) = R::blocking(move || {
            let mut locked = table.table.lock().unpoisoned();
            table.check_free_space(&mut locked, other.replica, &response);
            let answered = stepping.answered(&mut locked, &response, R::wall_clock());
            let answered = answered.map(|changes| (table.sink)(changes));
            table.update_digest(&locked);
            (stepping, answered)
        })
        .await;
        exchange = stepped;
        answered?;
    }
}

/// Sends all entries of a leaving replica to a remaining replica.
pub(super) async fn push_all_to<R: Runtime>(context: &Arc<MstContext>, other: ReplicaRecord) -> Result<()> {
    let (mut from, mut gives_all) = (Bytes::new(), context.policy() != ExchangePolicy::EachInterval);
    loop {
        let reading = context.clone();
        let at = from.clone();
        let (entries, rest) =
            R::blocking(move || message::inheritance(&reading.table.lock().unpoisoned(), at, &mut Err))
                .await?;
        let request = if gives_all { Request::InheritAll { entries } } else { Request::Inherit { entries } };
        let (route, request) = (context.route(other.replica), message::encode(&request));
        match (context.router.request(other.node, route, &request, REQUEST_TIMEOUT).await, rest) {
            (Ok(_), Some(rest)) => from = rest,
            (Ok(_), None) => return Ok(()),
            (Err(error), _) if gives_all && message::is_not_understood(&error) => {
                tracing::warn!(group = %context.group, "the remaining replica runs an earlier version, which discards writes that are older than tombstones.retain");
                gives_all = false;
            }
            (Err(error), _) => return Err(error),
        }
    }
}

/// Warns if an `eventual` replica that leaves has removed a tombstone that it may never have sent. It receives no values
/// any more, so nothing else shows that the others keep the key.
pub(super) async fn report_lost_deletions<R: Runtime>(context: &Arc<MstContext>) {
    if context.policy() == ExchangePolicy::EachInterval || context.is_placed() {
        return;
    }
    let reading = context.clone();
    let forgotten = R::blocking(move || reading.table.lock().unpoisoned().forgotten()).await;
    if forgotten > context.last_contact.load(Ordering::Relaxed) {
        tracing::warn!(group = %context.group, "this former replica may have been away for longer than tombstones.retain; keys that it deleted meanwhile may remain on the others");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_data_is_compared_once_when_idle() {
        let mut unconfirmed = Unconfirmed::default();
        let due: Vec<bool> =
            [false, true, true, false, false, true, false].map(|more| unconfirmed.is_due(more)).into();
        assert_eq!(due, [false, false, false, true, false, false, true]);
    }

    #[test]
    fn continuous_writes_are_compared_periodically() {
        let mut unconfirmed = Unconfirmed::default();
        let due = (0..100).filter(|_| unconfirmed.is_due(true)).count();
        assert_eq!(due, 100 / (MAX_INTERVALS_SENDING as usize + 1));
    }
}
