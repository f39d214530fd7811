//! Routing and completion of queries.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use tokio::sync::mpsc;

use super::faults::Scope;
use super::state::{PendingQuery, SimNetwork, State, Way};
use crate::session::{Call, Priority, Query, Replies, Reply, Responder};
use crate::{Error, KeyExpr, Result, wire};

impl State {
    /// Selects servers by zenoh's rule: all matching local servers, plus the first remote server that covers
    /// the whole query. If there is no such server, or `call.all` is set, all matching remote servers are
    /// selected.
    fn servers(&self, caller: usize, call: &Call) -> Vec<(usize, u64)> {
        let mut own = Vec::new();
        let mut others = Vec::new();
        let mut complete = None;
        for (node, side) in self.nodes.iter().enumerate() {
            if !self.linked(caller, node) {
                continue;
            }
            for (id, server) in &side.declared.servers {
                if !server.key.intersects(&call.key) {
                    continue;
                }
                if node == caller {
                    own.push((node, *id));
                    continue;
                }
                others.push((node, *id));
                if complete.is_none() && server.complete && server.key.includes(&call.key) {
                    complete = Some((node, *id));
                }
            }
        }
        match complete {
            Some(one) if !call.all => own.push(one),
            _ => own.append(&mut others),
        }
        own
    }
}

impl SimNetwork {
    pub(super) fn ask(self: &Arc<Self>, caller: usize, call: Call) -> Result<Replies> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (id, servers) = {
            let mut state = self.lock();
            if !state.nodes[caller].open {
                return Err(Error::Session("closed".into()));
            }
            let servers = state.servers(caller, &call);
            let id = state.id();
            let waiting: BTreeSet<_> = servers.iter().copied().collect();
            if !waiting.is_empty() {
                state.pending.insert(id, PendingQuery { caller, replies: sender, waiting });
            }
            (id, servers)
        };
        if servers.is_empty() {
            return Ok(Replies::new(receiver));
        }
        let bytes = call.payload.as_ref().map_or(0, |payload| payload.len());
        let call = Arc::new(call);
        for server in servers {
            let call = call.clone();
            let way = Way::new(caller, server.0, call.priority);
            let arrival = move |network: &Arc<SimNetwork>| network.serve(id, caller, server, &call);
            self.send(way, bytes, Some(Scope::Everything), Arc::new(arrival));
        }
        self.after(call.timeout, move |network| drop(network.forget(id)));
        Ok(Replies::new(receiver))
    }

    /// Delivers a query to a server.
    fn serve(self: &Arc<Self>, id: u64, caller: usize, server: (usize, u64), call: &Call) {
        let responder = SimResponder {
            network: self.clone(),
            id,
            server,
            caller,
            priority: call.priority,
            key: call.key.clone(),
        };
        let handler =
            self.lock().nodes[server.0].declared.servers.get(&server.1).map(|server| server.handler.clone());
        // If the server was undeclared, the query is dropped, which ends it.
        let Some(handler) = handler else { return };
        handler(Query {
            key: call.key.clone(),
            parameters: call.parameters.clone(),
            payload: call.payload.clone(),
            encoding: call.encoding.clone(),
            attachment: call.attachment.clone(),
            responder: Box::new(responder),
        });
    }

    /// Ends the query for the querying session. The returned state must be dropped outside the lock.
    fn forget(&self, id: u64) -> Option<PendingQuery> {
        self.lock().pending.remove(&id)
    }

    /// Records that one server has finished a query.
    fn ended(&self, id: u64, server: (usize, u64)) {
        let mut state = self.lock();
        let Some(asked) = state.pending.get_mut(&id) else { return };
        asked.waiting.remove(&server);
        if asked.waiting.is_empty() {
            state.pending.remove(&id);
        }
    }

    /// Stops waiting for the servers behind a closed link or session.
    pub(super) fn end_queries(&self, gone: impl Fn(usize, usize) -> bool) {
        let mut state = self.lock();
        state.pending.retain(|_, asked| {
            let caller = asked.caller;
            asked.waiting.retain(|(server, _)| !gone(caller, *server));
            !asked.waiting.is_empty()
        });
    }
}

struct SimResponder {
    network: Arc<SimNetwork>,
    id: u64,
    server: (usize, u64),
    caller: usize,
    priority: Priority,
    key: KeyExpr<'static>,
}

impl SimResponder {
    fn way(&self) -> Way {
        Way::new(self.server.0, self.caller, self.priority)
    }
}

impl Responder for SimResponder {
    fn respond(self: Box<Self>, reply: Reply) {
        if let Err(error) = self.send(reply) {
            tracing::debug!(key = %self.key, %error, "failed to send a reply");
        }
    }

    fn send(&self, mut reply: Reply) -> Result<()> {
        if let Ok(sample) = &mut reply {
            if !self.key.intersects(&sample.key) {
                return Err(Error::Session(format!(
                    "reply key {} does not match query key {}",
                    sample.key, self.key
                )));
            }
            wire::check_key(&sample.key)?;
            sample.encoding = wire::fitting_encoding(std::mem::take(&mut sample.encoding));
        }
        if !self.network.lock().linked(self.server.0, self.caller) {
            return Err(Error::Session("the caller has disconnected".into()));
        }
        let id = self.id;
        let bytes = match &reply {
            Ok(sample) => sample.payload.as_ref().map_or(0, |payload| payload.len()),
            Err(error) => error.payload.len(),
        };
        let arrival = move |network: &Arc<SimNetwork>| {
            if let Some(asked) = network.lock().pending.get(&id) {
                // The caller may have dropped its receiver.
                let _ = asked.replies.send(vec![reply.clone()]);
            }
        };
        self.network.send(self.way(), bytes, Some(Scope::Everything), Arc::new(arrival));
        Ok(())
    }
}

impl Drop for SimResponder {
    fn drop(&mut self) {
        let (id, server) = (self.id, self.server);
        let arrival = move |network: &Arc<SimNetwork>| network.ended(id, server);
        self.network.send(self.way(), 0, None, Arc::new(arrival));
    }
}

impl fmt::Debug for SimResponder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimResponder").field("id", &self.id).finish_non_exhaustive()
    }
}
