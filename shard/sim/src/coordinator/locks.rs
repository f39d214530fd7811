//! A client of locks. It waits, repeats, gives up, renews and releases, and sometimes stalls or vanishes.

use std::time::Duration;

use odgm_checker::coordination::{Held, Observation};
use odgm_checker::history::{nanos, text_of};
use odgm_shard_protocol::protocol::Code;
use openraft_rt::AsyncRuntime;

use super::{AUDIT_TIMEOUT, Coordinator, Reply, Request, Role, has_keeper, millis, random_ttl};
use crate::facts::Seen;
use crate::runtime::SimulatedRuntime;
use crate::world;

/// A lock that was granted.
struct Grant {
    lock: String,
    token: u64,
    ttl: Duration,
    called: Duration,
    granted: Duration,
    /// When the last successful request was sent. The lease ends `ttl` later.
    sent: Duration,
}

impl Coordinator {
    /// Requests a lock, and holds it for a while.
    pub(super) async fn use_lock(&mut self, until: Duration) {
        let lock = self.name("lock", world::below(self.locks()));
        let timeout = if world::one_in(4) { millis(0, 300) } else { millis(1_000, 6_000) };
        let Some(mut grant) = self.acquire(lock, until.min(world::now() + timeout)).await else { return };
        for _ in 0..world::below(3) {
            // A holder that stalls renews a lock that it has lost.
            let pause = if world::one_in(20) { grant.ttl + millis(0, 300) } else { millis(0, 60) };
            SimulatedRuntime::sleep(pause).await;
            let renewal = format!("op=touch;ttl={}ms;if_created={}", grant.ttl.as_millis(), grant.token);
            // A retry gets the first outcome, so the lease counts from the first attempt.
            let sent = world::now();
            match self.command(&grant.lock, &renewal, None).await {
                Reply::Done(_) => grant.sent = sent,
                Reply::Refused(_) | Reply::Unknown => break,
            }
        }
        if world::one_in(8) { self.record_grant(&grant, Duration::MAX) } else { self.release(grant).await }
    }

    /// Acquires a lock that no other client uses, and never releases it.
    pub(super) async fn keep_lock(&mut self, until: Duration) {
        if let Some(grant) = self.acquire(self.name("lock", self.locks()), until).await {
            self.record_grant(&grant, Duration::MAX);
        }
    }

    /// Acquires and releases every lock, which outlasts all holders and waiters that have vanished.
    pub(super) async fn acquire_every_lock(&mut self) {
        for number in 0..self.locks() + u64::from(has_keeper(&self.cluster)) {
            let (lock, deadline) = (self.name("lock", number), world::now() + AUDIT_TIMEOUT);
            let mut grant = None;
            while grant.is_none() && world::now() < deadline {
                grant = self.acquire(lock.clone(), deadline).await;
            }
            match grant {
                Some(grant) => self.release(grant).await,
                None => self.see(Seen::Stuck { what: format!("{lock} was not granted") }),
            }
        }
    }

    fn locks(&self) -> u64 {
        self.cluster.around.plan.objects.min(2)
    }

    /// Repeats a request until it is granted, or its grant has ended, or `deadline` has passed.
    async fn acquire(&mut self, lock: String, deadline: Duration) -> Option<Grant> {
        let ticket = self.next_rid();
        let ttl = if self.role == Role::Keeper { millis(1_000, 4_000) } else { random_ttl() };
        let called = world::now();
        let mut wait = millis(10, 300);
        self.see(Seen::LockRequested { ticket: ticket.clone() });
        loop {
            let sent = world::now();
            if sent >= deadline {
                // A waiter that vanishes keeps its place.
                if world::one_in(4) {
                    return None;
                }
                wait = Duration::ZERO;
                self.see(Seen::LockGivenUp { ticket: ticket.clone() });
            }
            let parameters =
                format!("op=lock;ttl={}ms;wait={}ms;rid={ticket}", ttl.as_millis(), wait.as_millis());
            let holder = Some(format!("holder-{}", self.number));
            match self.attempt(&Request { wait, ..Request::command(&lock, parameters, holder) }).await {
                Reply::Done(sample) => {
                    let token = text_of(&sample.payload.unwrap_or_default()).parse().unwrap_or(0);
                    return Some(Grant { lock, token, ttl, called, granted: world::now(), sent });
                }
                _ if wait.is_zero() => return None,
                Reply::Refused(refused) if refused.code == Code::Locked => {
                    let (lock, ticket) = (lock.clone(), ticket.clone());
                    self.see(Seen::LockQueued { lock, ticket, sent, until: sent + wait + ttl });
                }
                Reply::Refused(_) => return None,
                Reply::Unknown => {}
            }
            // The lock may be granted between two requests, and may even expire again.
            SimulatedRuntime::sleep(if world::one_in(16) { ttl + millis(0, 300) } else { millis(1, 40) })
                .await;
        }
    }

    async fn release(&mut self, grant: Grant) {
        self.record_grant(&grant, world::now());
        self.command(&grant.lock, &format!("op=delete;if_created={}", grant.token), None).await;
    }

    fn record_grant(&self, grant: &Grant, released: Duration) {
        self.see(Seen::Leased { token: grant.token, sent: grant.sent });
        let [called, granted, until] =
            [grant.called, grant.granted, released.min(grant.sent + grant.ttl)].map(nanos);
        let (lock, client, token) = (grant.lock.clone(), self.number, grant.token);
        self.see(Seen::Observed(Observation::Held(Held { lock, client, token, called, granted, until })));
    }
}
