//! The bounded table of requests awaiting a response, each with its peer's epoch.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::PeerId;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Pending {
    table: Mutex<Table>,
    limit: usize,
}

/// Ordered, so that requests that fail together do so in the same order in every simulation run.
#[derive(Debug)]
struct Table {
    next: u64,
    requests: BTreeMap<u64, Request>,
}

#[derive(Debug)]
struct Request {
    to: PeerId,
    epoch: u64,
    answer: oneshot::Sender<Result<Bytes>>,
}

impl Pending {
    /// Correlation ids count up from the node's epoch, so that a response to a request from an earlier start
    /// matches nothing.
    pub(super) fn new(epoch: u64, limit: usize) -> Self {
        Pending { table: Mutex::new(Table { next: epoch, requests: BTreeMap::new() }), limit }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    /// Registers a request; returns its correlation id and the receiver for its response.
    pub(super) fn register(&self, to: PeerId, epoch: u64) -> Result<(u64, oneshot::Receiver<Result<Bytes>>)> {
        let (sender, answer) = oneshot::channel();
        let mut table = self.lock();
        if table.requests.len() >= self.limit {
            return Err(Error::Full);
        }
        let correlation = table.next;
        table.next = table.next.wrapping_add(1);
        table.requests.insert(correlation, Request { to, epoch, answer: sender });
        Ok((correlation, answer))
    }

    /// Unregisters a request; returns whether it was still pending.
    pub(super) fn forget(&self, correlation: u64) -> bool {
        self.lock().requests.remove(&correlation).is_some()
    }

    /// Completes one of our requests, if the response comes from the peer it was sent to.
    pub(super) fn complete(&self, from: PeerId, correlation: u64, answer: Result<Bytes>) {
        let mut table = self.lock();
        if table.requests.get(&correlation).is_some_and(|request| request.to == from) {
            let request = table.requests.remove(&correlation).expect("the request was found under this lock");
            drop(table);
            // The requester may have been dropped.
            let _ = request.answer.send(answer);
        }
    }

    /// Fails the requests to a peer epoch whose presence has ended.
    pub(super) fn fail(&self, to: PeerId, epoch: u64) {
        self.fail_where(|request| request.to == to && request.epoch == epoch);
    }

    pub(super) fn fail_all(&self) {
        self.fail_where(|_| true);
    }

    fn fail_where(&self, gone: impl Fn(&Request) -> bool) {
        let failed: Vec<Request> = {
            let mut table = self.lock();
            let ids: Vec<u64> =
                table.requests.iter().filter(|(_, request)| gone(request)).map(|(id, _)| *id).collect();
            ids.iter().filter_map(|id| table.requests.remove(id)).collect()
        };
        for request in failed {
            let _ = request.answer.send(Err(Error::Unreachable(request.to.0)));
        }
    }
}
