//! The table of the requests that wait for an answer: bounded, each with its peer's start.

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

/// Ordered, so that what fails together fails in the same order in each run of a simulation.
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
    /// Correlation ids count up from the node's epoch, so that an answer to a request of an earlier
    /// start finds nothing.
    pub(super) fn new(epoch: u64, limit: usize) -> Self {
        Pending { table: Mutex::new(Table { next: epoch, requests: BTreeMap::new() }), limit }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    /// Expects an answer: under which number, and where it comes out.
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

    /// Expects an answer no longer; says whether it had not come.
    pub(super) fn forget(&self, correlation: u64) -> bool {
        self.lock().requests.remove(&correlation).is_some()
    }

    /// Answers a request of ours, when the answer comes from the peer that was asked.
    pub(super) fn complete(&self, from: PeerId, correlation: u64, answer: Result<Bytes>) {
        let mut table = self.lock();
        if table.requests.get(&correlation).is_some_and(|request| request.to == from) {
            let request = table.requests.remove(&correlation).expect("it was there under this lock");
            drop(table);
            // The requester may have gone.
            let _ = request.answer.send(answer);
        }
    }

    /// Fails what waits for a start of a peer whose presence has ended.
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
