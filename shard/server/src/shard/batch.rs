//! Splits a batch into queries that are served like any other, and joins their replies into one.

use std::sync::{Arc, Mutex};

use odgm_shard_protocol::protocol::batch::{self, Batch, MAX_REPLY_BYTES};
use odgm_shard_protocol::protocol::pack;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::{Query, Reply, Responder, Sample};
use odgm_transport::{Error, KeyExpr};

use super::budget::Ticket;
use crate::containment::guarded;

/// Returns a query for each request of a batch. The batch is answered once all of them have ended.
pub(super) fn split(
    batch: Batch,
    query: Query,
    clock: [u8; 16],
    ticket: Ticket,
) -> impl Iterator<Item = Query> {
    let Batch { requests, reply_key } = batch;
    let results = Mutex::new(Results { replies: vec![None; requests.len()], bytes: 0 });
    let joiner = Arc::new(Joiner { query: Some(query), reply_key, clock, results, _ticket: ticket });
    requests.into_iter().enumerate().map(move |(index, (key, parameters, body))| {
        let mut query = Query::new(key, parameters, Box::new(Part { joiner: joiner.clone(), index }));
        (query.payload, query.encoding, query.attachment) = (body.payload, body.encoding, body.attachment);
        guarded(query)
    })
}

/// Replies to the batch when it is dropped.
#[derive(Debug)]
struct Joiner {
    query: Option<Query>,
    reply_key: KeyExpr<'static>,
    clock: [u8; 16],
    results: Mutex<Results>,
    _ticket: Ticket,
}

#[derive(Debug)]
struct Results {
    replies: Vec<Option<Reply>>,
    bytes: usize,
}

impl Drop for Joiner {
    fn drop(&mut self) {
        let Some(mut query) = self.query.take() else { return };
        let payload = batch::encode_results(self.clock, &self.results.get_mut().unpoisoned().replies);
        let sample = Sample {
            key: self.reply_key.clone(),
            payload: Some(payload),
            encoding: pack::ENCODING.to_owned(),
            // The replies of different batches have the same key, so this is how a client recognizes its own.
            attachment: query.attachment.take(),
            timestamp: None,
        };
        query.respond(Ok(sample));
    }
}

/// One request of a batch.
#[derive(Debug)]
struct Part {
    joiner: Arc<Joiner>,
    index: usize,
}

impl Responder for Part {
    fn respond(self: Box<Self>, reply: Reply) {
        let mut results = self.joiner.results.lock().unpoisoned();
        results.bytes += reply.as_ref().map_or(0, Sample::size);
        results.replies[self.index] = Some(reply);
    }

    fn has_room(&self, bytes: usize) -> bool {
        let used = self.joiner.results.lock().unpoisoned().bytes;
        (used == 0 || used + bytes <= MAX_REPLY_BYTES)
            && self.joiner.query.as_ref().is_some_and(|query| query.has_room(used + bytes))
    }

    fn send(&self, _: Reply) -> odgm_transport::Result<()> {
        Err(Error::Session("a request in a batch has a single reply".into()))
    }
}
