//! Addresses the requests of a claim.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Body;
use odgm_shard_protocol::protocol::parameters::duration_text;
use odgm_transport::session::Sample;

use crate::write::Request;
use crate::{Consistency, Found, GridClient, Result};

#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) client: Arc<GridClient>,
    pub(super) collection: CollectionName,
    pub(super) ttl: Duration,
}

/// A claimed object.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) queue: Queue,
    pub(super) key: ObjectKey,
    pub(super) incarnation: [u8; 16],
    pub(super) attempt: u64,
}

/// A command without its condition.
pub(super) struct Action {
    pub(super) key: ObjectKey,
    pub(super) op: &'static str,
    pub(super) payload: Option<Bytes>,
}

impl Target {
    pub(super) async fn send(
        &self,
        client: &GridClient,
        action: &Action,
        (condition, number): (&'static str, u64),
        rid: &str,
    ) -> Result<Sample> {
        let mut parameters = vec![("op", action.op.to_owned()), (condition, number.to_string())];
        parameters.extend((action.op == "touch").then(|| ("ttl", duration_text(self.queue.ttl))));
        let body = Body { payload: action.payload.clone(), ..Body::default() };
        let request = Request { parameters, body, wait: Duration::ZERO }.in_incarnation(self.incarnation);
        Box::pin(client.command(&self.queue.collection, &action.key, request, rid)).await
    }

    pub(super) async fn find(&self, client: &GridClient, key: &ObjectKey) -> Result<Option<Found>> {
        Box::pin(client.find(&self.queue.collection, key, Consistency::Strongest)).await
    }
}
