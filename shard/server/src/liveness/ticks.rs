//! Finds the [stalls](super::stalls) of this node and of its links. It ticks only while samples of captured keys may
//! pass it on their way to another node, or wait in it while another node serves, so that a single node sleeps when idle.

use std::sync::{Arc, Weak};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use odgm_transport::session::{Congestion, Declaration, Priority, Sample, TICK_ENCODING};
use odgm_transport::timer::BoxFuture;
use odgm_transport::{KeyExpr, Session};

use super::clocks::{Process, Tick};
use super::exchange::Liveness;
use super::stalls::{Stall, TICK};
use crate::planted::{Bug, planted};
use crate::runtime::Runtime;

/// Successive ticks wait in the queue of most samples, and in the slowest one.
const PRIORITIES: [Priority; 2] = [Priority::Data, Priority::Background];

impl Liveness {
    /// Sets whether samples of captured keys may pass this node, in a cluster of several.
    pub fn set_forwards_samples(&self, forwards: bool) {
        self.ticks.send_if_modified(|ticks| std::mem::replace(ticks, forwards) != forwards);
    }

    /// See [`Stalls::may_reorder`](super::stalls::Stalls::may_reorder). Ask a moment after the sample, because the news
    /// of its delay can follow it.
    pub(crate) fn may_reorder(&self, command: Duration, sample: Duration) -> bool {
        self.stalls.lock().unpoisoned().may_reorder(command, sample)
    }

    /// See [`Stalls::may_have_delayed`](super::stalls::Stalls::may_have_delayed).
    pub(crate) fn may_have_delayed(&self, sample: Duration) -> bool {
        self.stalls.lock().unpoisoned().may_have_delayed(sample)
    }

    /// Reports the pauses of this node in its status. Never completes.
    pub(crate) async fn report_stalls<R: Runtime>(&self) {
        loop {
            self.await_ticking().await;
            let mut last = R::uptime();
            while *self.ticks.borrow() {
                R::sleep(TICK).await;
                let now = R::uptime();
                let new = Stall::between(std::mem::replace(&mut last, now), now);
                let old = self.own.lock().unpoisoned().stall;
                if new.is_some() || old.is_some_and(|old| !old.is_recent(now)) {
                    self.update(|own| own.stall = new);
                }
            }
            self.update(|own| own.stall = None);
        }
    }

    /// Records the pauses in the statuses of all nodes, when each first appears. Never completes.
    pub(crate) async fn follow_stalls<R: Runtime>(&self) {
        let (mut changes, mut known) = (self.statuses.subscribe(), Vec::new());
        while changes.changed().await.is_ok() {
            let current =
                Vec::from_iter(self.statuses().valid().filter_map(|(node, it)| Some((node, it.stall?))));
            for (_, stall) in current.iter().filter(|reported| !known.contains(*reported)) {
                self.stalls.lock().unpoisoned().add(*stall, R::uptime());
            }
            known = current;
        }
    }

    /// Exchanges ticks with the other nodes on the client session, where they are delayed as forwarded samples are.
    /// Never completes.
    pub fn measure_delays<R: Runtime>(
        self: Arc<Self>,
        session: Arc<dyn Session>,
        root: &str,
    ) -> BoxFuture<'static, ()> {
        let key = KeyExpr::try_from(format!("{root}/@live/tick")).expect("the root is a valid key");
        Box::pin(async move {
            let mut subscription = None;
            for priority in PRIORITIES.into_iter().cycle() {
                self.await_ticking().await;
                // The sender lives as long as this value.
                let _ = self.links.watch().wait_for(|peers| !peers.is_empty()).await;
                let (this, session, key) = (Arc::downgrade(&self), session.clone(), key.clone());
                let sample = self.tick(&key, R::uptime());
                subscription = R::blocking_on_network(move || {
                    let subscription = subscription.or_else(|| subscribe::<R>(this, &*session, &key));
                    // A session that is closed or being replaced forwards no samples either.
                    let _ = session.publish(sample, priority, Congestion::Drop);
                    subscription
                })
                .await;
                R::sleep(TICK).await;
            }
        })
    }

    async fn await_ticking(&self) {
        // The sender lives as long as this value.
        let _ = self.ticks.subscribe().wait_for(|ticks| *ticks).await;
    }

    fn process(&self) -> Process {
        let me = self.links.me();
        Process { node: me.0, epoch: self.links.epoch_of(me).unwrap_or_default() }
    }

    fn is_peer(&self, process: Process) -> bool {
        let node = PeerId(process.node);
        node != self.links.me() && self.links.epoch_of(node) == Some(process.epoch)
    }

    fn tick(&self, key: &KeyExpr<'static>, now: Duration) -> Sample {
        let tick = self.clocks.lock().unpoisoned().tick(self.process(), now, |peer| self.is_peer(peer));
        let payload = serde_json::to_vec(&tick).expect("a tick has only numbers");
        Sample {
            key: key.clone(),
            payload: Some(payload.into()),
            encoding: TICK_ENCODING.to_owned(),
            attachment: None,
            timestamp: None,
        }
    }

    fn receive_tick(&self, tick: &Tick, now: Duration) {
        if !self.is_peer(tick.from) || planted(Bug::IgnoreLateTicks) {
            return;
        }
        self.clocks.lock().unpoisoned().record(tick, now);
        if let Some(sent) = tick.earliest_sent(self.process()) {
            self.stalls.lock().unpoisoned().add_tick(sent, now);
        }
    }
}

fn subscribe<R: Runtime>(
    liveness: Weak<Liveness>,
    session: &dyn Session,
    key: &KeyExpr<'static>,
) -> Option<Box<dyn Declaration>> {
    let receive = move |sample: Sample| {
        let tick = sample.payload.and_then(|payload| serde_json::from_slice(&payload).ok());
        if let Some((liveness, tick)) = liveness.upgrade().zip(tick) {
            liveness.receive_tick(&tick, R::uptime());
        }
    };
    let subscription = session.subscribe(key, Arc::new(receive));
    subscription.inspect_err(|error| tracing::debug!(%error, "failed to subscribe to ticks")).ok()
}
