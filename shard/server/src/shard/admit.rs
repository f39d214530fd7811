//! Admission: parses a request, and rejects it if it is invalid or cannot be served now. Requests for another
//! partition get no reply from this shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectId;
use odgm_shard_protocol::protocol::past::{PastRequest, Question};
use odgm_shard_protocol::protocol::request::{self, Body};
use odgm_shard_protocol::protocol::transfer::Transfer;
use odgm_shard_protocol::protocol::{
    Code, CommandRequest, Consistency, Plane, ReadRequest, Refusal, batch, pack, quiet,
};
use odgm_transport::session::{Query, Sample};
use openraft_rt::Instant as _;
use tokio::sync::oneshot;

use super::budget::Ticket;
use super::handler::{Finished, RequestHandler, Task};
use super::intake::{Incoming, QueuedRequest, REQUEST_OVERHEAD_BYTES};
use super::refusal;
use super::request::{AdmittedRead, ReadKind, read_kind};
use super::traffic::{Phase, Stopwatch};
use super::transfer::reply_to;
use super::write::AdmittedWrite;
use crate::containment::{contain, planted_panic};
use crate::replication::{MaintainedBy, Role};
use crate::runtime::Runtime;
use crate::state::{Command, Operation, Upkeep};

/// The result of admitting a request.
#[expect(clippy::large_enum_variant, reason = "moved once, from admission to the worker's queue")]
pub(super) enum Admitted<R: Runtime> {
    /// No further work: the request was rejected or belongs to another partition.
    Nothing,
    /// A read. Reads that arrive together share a barrier.
    Read(AdmittedRead<R>),
    /// The requests of a batch.
    Batch(Vec<Admitted<R>>),
    /// Any other request.
    Task(Task),
}

/// A parsed request.
enum Parsed {
    Read {
        kind: ReadKind,
        linearizable: bool,
        timeout: Option<Duration>,
    },
    Command(CommandRequest),
    /// A part of a delta, with the payload of its reply.
    Staged(bytes::Bytes),
}

impl<R: Runtime> RequestHandler<R> {
    /// Parses and checks a request.
    pub(super) fn admit(self: &Arc<Self>, queued: QueuedRequest) -> Admitted<R> {
        contain(|| self.admit_request(queued)).unwrap_or(Admitted::Nothing)
    }

    fn admit_request(self: &Arc<Self>, queued: QueuedRequest) -> Admitted<R> {
        let QueuedRequest { incoming, mut ticket } = queued;
        ticket.stopwatch.lap(Phase::Queued);
        let (plane, query) = match incoming {
            Incoming::Sample(sample) => return self.admit_sample(sample, ticket),
            Incoming::Cache(query) => return self.admit_cache(query, ticket),
            Incoming::Flush(done) => return self.admit_flush(done),
            Incoming::Parts(plane, parts) => return self.admit_parts(plane, parts, &ticket.stopwatch),
            Incoming::Query(plane, query) => (plane, query),
        };
        if plane != Plane::Event && batch::is_batch(&query.parameters) {
            return self.admit_batch(plane, query, ticket);
        }
        self.admit_parsed(self.parse(plane, &query), plane, query, ticket)
    }

    fn admit_batch(self: &Arc<Self>, plane: Plane, query: Query, ticket: Ticket) -> Admitted<R> {
        let (shard, payload) =
            ((self.encoder.keys(), self.encoder.shard()), query.payload.clone().unwrap_or_default());
        let parsed = batch::parse_with_partitions(shard, plane, &query.key, &query.parameters, &payload)
            .and_then(|batch| self.check_role(plane).map(|()| batch));
        let (batch, owners) = match parsed {
            Ok(batch) => batch,
            Err(refused) => return self.reject(plane, query, refused),
        };
        self.metrics.batches.increment(1);
        let (stopwatch, shard) = (ticket.stopwatch.clone(), self.encoder.shard());
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (part, owner) in super::batch::split(batch, query, self.encoder.clock(), ticket).zip(owners) {
            parts.entry(owner).or_default().push(part);
        }
        let own = parts.remove(&shard.partition).unwrap_or_default();
        for (owner, parts) in parts {
            for part in self.budget.serving.pass(shard, owner, plane, parts).err().unwrap_or_default() {
                self.refuse(plane, part, refusal::not_leader(None));
            }
        }
        self.admit_parts(plane, own, &stopwatch)
    }

    fn admit_parts(self: &Arc<Self>, plane: Plane, parts: Vec<Query>, stopwatch: &Stopwatch) -> Admitted<R> {
        let admit = |query: Query| {
            let Some(mut ticket) = self.budget.reserve(REQUEST_OVERHEAD_BYTES).map(Ticket::from) else {
                return self.reject(plane, query, refusal::busy("too many requests in flight"));
            };
            ticket.stopwatch = stopwatch.clone();
            let parsed = self.parse(plane, &query).and_then(|parsed| match parsed {
                Some(Parsed::Read { kind: ReadKind::List(_), .. }) => {
                    Err(Refusal::parameter("a batch cannot have lists"))
                }
                Some(Parsed::Read { kind: ReadKind::Past(_), .. }) => {
                    Err(Refusal::parameter("a batch cannot read the past"))
                }
                Some(Parsed::Command(request)) if !request.wait.is_zero() => {
                    Err(Refusal::parameter("a request in a batch cannot wait: add wait=0"))
                }
                parsed => Ok(parsed),
            });
            self.admit_parsed(parsed, plane, query, ticket)
        };
        Admitted::Batch(parts.into_iter().map(admit).collect())
    }

    /// Commands are proposed in the order of their admission, so an empty one is applied after all earlier ones.
    fn admit_flush(self: &Arc<Self>, done: oneshot::Sender<()>) -> Admitted<R> {
        let this = self.clone();
        Admitted::Task(Box::pin(async move {
            let _ = this
                .write(Command { rid: None, operation: Operation::Upkeep(Upkeep::Expire(Vec::new())) })
                .await;
            let _ = done.send(());
            Finished::default()
        }))
    }

    fn reject(&self, plane: Plane, query: Query, refused: Refusal) -> Admitted<R> {
        self.refuse(plane, query, refused);
        Admitted::Nothing
    }

    fn parse(&self, plane: Plane, query: &Query) -> Result<Option<Parsed>, Refusal> {
        contain(|| {
            planted_panic("decoding", &query.key);
            match plane {
                Plane::Data | Plane::Near => self.read(plane, query),
                Plane::Command => self.command(query),
                Plane::Event => self.replay(query),
            }
        })?
    }

    fn admit_parsed(
        self: &Arc<Self>,
        parsed: Result<Option<Parsed>, Refusal>,
        plane: Plane,
        query: Query,
        ticket: Ticket,
    ) -> Admitted<R> {
        match parsed {
            Err(refused) => self.reject(plane, query, refused),
            Ok(None) => Admitted::Nothing,
            Ok(Some(Parsed::Staged(held))) => {
                let reply = reply_to(&query, held);
                query.respond(Ok(reply));
                Admitted::Nothing
            }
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
        let (transfer, parameters) = Transfer::split(&query.parameters)?;
        let (past, parameters) = PastRequest::split(parameters)?;
        let (in_packs, parameters) = pack::split_all(&parameters);
        let request = request::read(keys, plane, shard, query.key.as_str(), &parameters)?;
        let Some(ReadRequest { query: asked, parameters }) = request else { return Ok(None) };
        self.check_role(plane)?;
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
        let mut kind = read_kind(asked, parameters);
        match &mut kind {
            _ if !in_packs => {}
            ReadKind::List(list)
                if !list.packed && past.as_ref().is_none_or(|it| matches!(it.question, Question::At(_))) =>
            {
                list.in_packs = true
            }
            _ => return Err(Refusal::parameter("pack=all needs a list, and no pack=1, undo or undoable")),
        }
        if let Some(past) = past {
            self.check_has_past()?;
            kind = kind.of_past(past, plane)?;
        }
        match (&mut kind, transfer) {
            (_, None) => {}
            (ReadKind::Point(point), Some(transfer)) if !local => point.transfer = Some(Box::new(transfer)),
            _ => return Err(Transfer::invalid()),
        }
        Ok(Some(Parsed::Read { kind, linearizable: !local, timeout }))
    }

    fn command(&self, query: &Query) -> Result<Option<Parsed>, Refusal> {
        let (keys, shard, limit) =
            (self.encoder.keys(), self.encoder.shard(), self.limits.borrow().value_bytes);
        let body = Body {
            payload: query.payload.clone(),
            encoding: query.encoding.clone(),
            attachment: query.attachment.clone(),
        };
        let (transfer, parameters) = Transfer::split(&query.parameters)?;
        // A delta may be a little larger than its value, which is checked when it is expanded.
        let limit = if transfer.is_some() { u64::MAX } else { limit };
        let request = request::command(keys, shard, limit, query.key.as_str(), parameters, body)?;
        let Some(mut request) = request else { return Ok(None) };
        self.check_serving()?;
        if !request.restoring {
            self.check_restored()?;
        } else if !self.limits.borrow().is_restoring {
            // The replica may not know of the restore yet. After the restore, this would overwrite newer data.
            return Err(refusal::busy("the collection is not being restored"));
        }
        let is_inherited = |wanted: &[u8; 16]| self.limits.borrow().inherited.contains(wanted);
        self.check_incarnation(request.incarnation.filter(|wanted| !is_inherited(wanted)))?;
        self.check_writer(&request.command.operation)?;
        if let Some(transfer) = transfer
            && let Some(held) = self.receive_delta(&mut request.command.operation, &transfer, query)?
        {
            return Ok(Some(Parsed::Staged(held)));
        }
        if self.series.rule().is_some() && !self.is_copy(&request, &query.parameters) {
            self.name_samples(&mut request.command.operation)?;
        }
        self.check_formats(&request.command)?;
        self.check_upload(&request.command.operation)?;
        let fits = self.check_disk_space(&request.command).and_then(|()| self.check_quota(&request.command));
        fits.or_else(|refused| self.unless_repeated(&request.command, refused))?;
        Ok(Some(Parsed::Command(request)))
    }

    fn replay(&self, query: &Query) -> Result<Option<Parsed>, Refusal> {
        let (keys, shard) = (self.encoder.keys(), self.encoder.shard());
        let (question, parameters) = quiet::Question::split(&query.parameters, shard.partition)?;
        let Some(replay) = request::replay(keys, shard, query.key.as_str(), &parameters)? else {
            return Ok(None);
        };
        let object = replay.selection.object().and_then(|id| ObjectId::parse(id).ok());
        let is_foreign =
            |id: ObjectId| keys.partitioner().partition(&id, shard.partitions) != shard.partition;
        if question.is_some() && object.is_some_and(is_foreign) {
            return Ok(None);
        }
        self.check_serving()?;
        self.check_restored()?;
        if let Some(quiet::Question { incarnation, from }) = question {
            self.check_incarnation(Some(incarnation))?;
            let kind = from.map(|from| ReadKind::Quiet(replay.selection, from));
            return Ok(kind.map(|kind| Parsed::Read { kind, linearizable: true, timeout: replay.timeout }));
        }
        self.check_incarnation(replay.incarnation)?;
        if replay.selection.is_of_previous() {
            self.check_has_past()?;
        }
        let timeout = replay.timeout;
        Ok(Some(Parsed::Read { kind: ReadKind::Replay(replay), linearizable: true, timeout }))
    }

    /// A query that cannot be served ends without a reply, and the subscriber continues with live events.
    fn admit_cache(self: &Arc<Self>, query: Query, ticket: Ticket) -> Admitted<R> {
        let (keys, shard, now) = (self.encoder.keys(), self.encoder.shard(), R::wall_clock());
        let request = request::cache(keys, shard, query.key.as_str(), &query.parameters, now);
        let Some(request) =
            request.filter(|_| self.check_serving().and_then(|()| self.check_restored()).is_ok())
        else {
            return Admitted::Nothing;
        };
        let read = Parsed::Read { kind: ReadKind::Cache(request), linearizable: true, timeout: None };
        self.admit_parsed(Ok(Some(read)), Plane::Event, query, ticket)
    }

    fn admit_sample(self: &Arc<Self>, sample: Sample, ticket: Ticket) -> Admitted<R> {
        let (keys, shard, limit) =
            (self.encoder.keys(), self.encoder.shard(), self.limits.borrow().value_bytes);
        let Sample { key, payload, encoding, attachment, .. } = sample;
        let body = Body { payload, encoding, attachment };
        let parsed = contain(|| {
            planted_panic("decoding", &key);
            request::plain(keys, shard, limit, key.as_str(), body)
        });
        let admitted = parsed.flatten().and_then(|mut command| {
            // A divergent replica that has just stopped serving may be the only one to have received it.
            let is_divergent = self.state.capabilities().maintained_by == MaintainedBy::EachReplica;
            let is_following = is_divergent && self.status.borrow().role == Role::Following;
            if !is_following {
                self.check_serving()?;
            }
            if let Some(command) = &mut command {
                self.name_samples(&mut command.operation)?;
                self.check_restored()?;
                self.check_disk_space(command)?;
                self.check_quota(command)?;
                if is_following && self.state.is_yielding() {
                    self.shared_puts.fetch_add(1, Ordering::Relaxed);
                }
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
                self.metrics.sample_refused(&refused);
                Admitted::Nothing
            }
        }
    }

    /// Returns the current time and the deadline of the request.
    fn times(&self, asked: Option<Duration>) -> (R::Instant, R::Instant) {
        let now = R::Instant::now();
        (now, now + asked.unwrap_or(self.limits.borrow().timeout))
    }
}
