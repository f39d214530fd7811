//! Admission: parses a request, and rejects it if it is invalid or cannot be served now. Requests for another
//! partition get no reply from this shard.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Query, Sample};
use openraft_rt::Instant as _;

use super::budget::Ticket;
use super::handler::{RequestHandler, Task};
use super::intake::{Incoming, QueuedRequest};
use super::quota::is_large_put;
use super::refusal;
use super::request::{AdmittedRead, ReadKind, read_kind};
use super::traffic::Phase;
use super::write::AdmittedWrite;
use crate::cluster::program::APPLICATION_COMMANDS;
use crate::protocol::request::{self, Body};
use crate::protocol::{Code, CommandRequest, Consistency, Plane, ReadRequest, Refusal};
use crate::replication::{Role, queue};
use crate::runtime::Runtime;
use crate::state::Command;

/// The result of admitting a request.
#[expect(clippy::large_enum_variant, reason = "moved once, from admission to the worker's queue")]
pub(super) enum Admitted<R: Runtime> {
    /// No further work: the request was rejected or belongs to another partition.
    Nothing,
    /// A read. Reads that arrive together share a barrier.
    Read(AdmittedRead<R>),
    /// Any other request.
    Task(Task),
}

/// A parsed request.
enum Parsed {
    Read { kind: ReadKind, linearizable: bool, timeout: Option<Duration> },
    Command(CommandRequest),
}

impl<R: Runtime> RequestHandler<R> {
    /// Parses and checks a request.
    pub(super) fn admit(self: &Arc<Self>, queued: QueuedRequest) -> Admitted<R> {
        let QueuedRequest { incoming, mut ticket } = queued;
        ticket.stopwatch.lap(Phase::Queued);
        let (plane, query) = match incoming {
            Incoming::Sample(sample) => return self.admit_sample(sample, ticket),
            Incoming::Cache(query) => return self.admit_cache(query, ticket),
            Incoming::Query(plane, query) => (plane, query),
        };
        let asked = match plane {
            Plane::Data | Plane::Near => self.read(plane, &query),
            Plane::Command => self.command(&query),
            Plane::Event => self.replay(&query),
        };
        match asked {
            Err(refused) => {
                self.refuse(plane, query, refused);
                Admitted::Nothing
            }
            Ok(None) => Admitted::Nothing,
            Ok(Some(Parsed::Read { kind, linearizable, timeout })) => {
                let (arrived, deadline) = self.times(timeout);
                let streamed_until = arrived + timeout.unwrap_or(self.limits.borrow().list_timeout);
                let read = AdmittedRead {
                    plane,
                    query,
                    kind,
                    linearizable,
                    arrived,
                    deadline,
                    streamed_until,
                    ticket,
                };
                Admitted::Read(read)
            }
            Ok(Some(Parsed::Command(request))) => {
                let (arrived, deadline) = self.times(request.timeout);
                let write = AdmittedWrite { request, query, arrived, deadline, ticket };
                Admitted::Task(Box::pin(self.clone().run_command(write)))
            }
        }
    }

    fn read(&self, plane: Plane, query: &Query) -> Result<Option<Parsed>, Refusal> {
        let (keys, shard) = (self.encoder.keys(), self.encoder.shard());
        let request = request::read(keys, plane, shard, query.key.as_str(), &query.parameters)?;
        let Some(ReadRequest { query: asked, parameters }) = request else { return Ok(None) };
        if plane == Plane::Near {
            self.check_state()?;
        } else {
            self.check_serving()?;
        }
        if parameters.consistency == Some(Consistency::Linearizable)
            && !self.state.capabilities().linearizable
        {
            let message = "cons=linearizable is not supported: the replicas of this collection accept writes independently";
            return Err(Refusal::new(Code::Unsupported, message));
        }
        if !parameters.restoring {
            self.check_restored()?;
        }
        self.check_incarnation(parameters.incarnation)?;
        let local = plane == Plane::Near || parameters.consistency == Some(Consistency::Local);
        let timeout = parameters.timeout;
        Ok(Some(Parsed::Read { kind: read_kind(asked, parameters), linearizable: !local, timeout }))
    }

    fn command(&self, query: &Query) -> Result<Option<Parsed>, Refusal> {
        let (keys, shard, limit) =
            (self.encoder.keys(), self.encoder.shard(), self.limits.borrow().value_bytes);
        let body = Body {
            payload: query.payload.clone(),
            encoding: query.encoding.clone(),
            attachment: query.attachment.clone(),
        };
        let request = request::command(keys, shard, limit, query.key.as_str(), &query.parameters, body)?;
        let Some(request) = request else { return Ok(None) };
        self.check_serving()?;
        if !request.restoring {
            self.check_restored()?;
        } else if !self.limits.borrow().is_restoring {
            // The replica may not know of the restore yet. After the restore, this would overwrite newer data.
            return Err(refusal::busy("the collection is not being restored"));
        }
        let is_inherited = |wanted: &[u8; 16]| self.limits.borrow().inherited.contains(wanted);
        self.check_incarnation(request.incarnation.filter(|wanted| !is_inherited(wanted)))?;
        self.check_formats(&request.command)?;
        self.check_disk_space(&request.command)?;
        self.check_quota(&request.command)?;
        Ok(Some(Parsed::Command(request)))
    }

    fn replay(&self, query: &Query) -> Result<Option<Parsed>, Refusal> {
        let (keys, shard) = (self.encoder.keys(), self.encoder.shard());
        let Some(replay) = request::replay(keys, shard, query.key.as_str(), &query.parameters)? else {
            return Ok(None);
        };
        self.check_serving()?;
        self.check_restored()?;
        self.check_incarnation(replay.incarnation)?;
        let timeout = replay.timeout;
        Ok(Some(Parsed::Read { kind: ReadKind::Replay(replay), linearizable: true, timeout }))
    }

    /// A query that cannot be served ends without a reply, and the subscriber continues with live events.
    fn admit_cache(&self, query: Query, ticket: Ticket) -> Admitted<R> {
        let (keys, shard, now) = (self.encoder.keys(), self.encoder.shard(), R::wall_clock());
        let request = request::cache(keys, shard, query.key.as_str(), &query.parameters, now);
        let Some(request) =
            request.filter(|_| self.check_serving().and_then(|()| self.check_restored()).is_ok())
        else {
            return Admitted::Nothing;
        };
        let (arrived, deadline) = self.times(None);
        let streamed_until = arrived + self.limits.borrow().list_timeout;
        let (plane, kind) = (Plane::Event, ReadKind::Cache(request));
        Admitted::Read(AdmittedRead {
            plane,
            query,
            kind,
            linearizable: true,
            arrived,
            deadline,
            streamed_until,
            ticket,
        })
    }

    fn check_incarnation(&self, wanted: Option<[u8; 16]>) -> Result<(), Refusal> {
        if wanted.is_none_or(|wanted| wanted == self.encoder.incarnation()) {
            return Ok(());
        }
        let history = self.state.view().history().map_err(refusal::of)?;
        Err(self.compacted("the collection has a different incarnation", history.oldest))
    }

    fn admit_sample(self: &Arc<Self>, sample: Sample, ticket: Ticket) -> Admitted<R> {
        let (keys, shard, limit) =
            (self.encoder.keys(), self.encoder.shard(), self.limits.borrow().value_bytes);
        let Sample { key, payload, encoding, attachment, .. } = sample;
        let body = Body { payload, encoding, attachment };
        let parsed = request::plain(keys, shard, limit, key.as_str(), body);
        let admitted = parsed.and_then(|command| {
            self.check_serving()?;
            if let Some(command) = &command {
                self.check_restored()?;
                self.check_disk_space(command)?;
                self.check_quota(command)?;
            }
            Ok(command)
        });
        match admitted {
            Ok(Some(command)) => {
                let (_, deadline) = self.times(None);
                Admitted::Task(Box::pin(self.clone().run_sample(key, command, deadline, ticket)))
            }
            Ok(None) => Admitted::Nothing,
            Err(refused) => {
                self.metrics.sample_refused(refused.code.name());
                Admitted::Nothing
            }
        }
    }

    /// Rejects the request if this replica's status says that it is not serving. The barrier and the log make
    /// the final decision.
    fn check_serving(&self) -> Result<(), Refusal> {
        let status = self.status.borrow();
        match status.role {
            Role::Serving => Ok(()),
            Role::Following => Err(refusal::not_leader(status.serving)),
            Role::Leaderless => {
                Err(Refusal::new(Code::Unavailable, "no replica is currently serving this partition"))
            }
            Role::Stopped => Err(Refusal::new(Code::Unavailable, "this replica has stopped")),
        }
    }

    /// Rejects the request while the collection is being restored, because its data is incomplete.
    fn check_restored(&self) -> Result<(), Refusal> {
        if self.limits.borrow().is_restoring {
            return Err(
                refusal::busy("the collection is being restored from a backup").with("restoring", true)
            );
        }
        Ok(())
    }

    /// Rejects a command that some node could not apply.
    fn check_formats(&self, command: &Command) -> Result<(), Refusal> {
        let formats = self.formats.load(Ordering::Relaxed);
        if formats >= APPLICATION_COMMANDS || !command.operation.is_application_command() {
            return Ok(());
        }
        Err(refusal::busy(
            "a node runs a version without this command or condition: upgrade the nodes that `odgm cluster status` names",
        ))
    }

    /// Rejects a command that may add data to a full disk. Deletes are accepted because they eventually free
    /// space.
    pub(super) fn check_disk_space(&self, command: &Command) -> Result<(), Refusal> {
        if !command.operation.may_add() {
            return Ok(());
        }
        let reason = self.adds_refused.lock().unpoisoned().clone();
        let refused = match reason {
            Some(reason) => Err(reason),
            None => self.budget.claim_disk_space(queue::size(command) as u64),
        };
        refused.map_err(|reason| Refusal::new(Code::ReadOnly, format!("{reason}: only deletes are accepted")))
    }

    /// Rejects a command that would exceed the collection's quota.
    pub(super) fn check_quota(&self, command: &Command) -> Result<(), Refusal> {
        let quota = self.limits.borrow().quota;
        let partitions = self.encoder.shard().partitions;
        // The state machine makes the exact decision. A large value is also checked here, to keep it out of
        // the log if it cannot fit.
        if !self.share.is_enforced() || is_large_put(&command.operation) {
            quota.check_share(partitions, &command.operation, || self.state.view())?;
        }
        quota.check_rate(partitions, &command.operation, &self.write_rate)
    }

    /// Rejects the request if this replica has no state yet, because every key looks absent while it is being
    /// filled.
    fn check_state(&self) -> Result<(), Refusal> {
        let status = self.status.borrow();
        match status.role {
            Role::Stopped => Err(Refusal::new(Code::Unavailable, "this replica has stopped")),
            _ if status.applied.is_none() => {
                Err(Refusal::new(Code::Unavailable, "this replica has no state yet"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the current time and the deadline of the request.
    fn times(&self, asked: Option<Duration>) -> (R::Instant, R::Instant) {
        let now = R::Instant::now();
        (now, now + asked.unwrap_or(self.limits.borrow().timeout))
    }
}
