//! A client that merges fields into documents that other clients also change.

use std::time::Duration;

use odgm_checker::coordination::{self, Observation};
use odgm_shard_protocol::protocol::Plane;

use super::{Coordinator, Reply, Request};
use crate::facts::Seen;
use crate::world;

/// How long a document is used, in seconds, which keeps it small.
const DOCUMENT_SECONDS: u64 = 2;

impl Coordinator {
    pub(super) async fn merge(&mut self) {
        let document = self.name("document", current_document());
        let (patch, field) = coordination::patch(self.number, self.count);
        let reply = self.command(&document, "op=merge", Some(patch)).await;
        self.record(&document, &reply, |write| Observation::Merged { write, field });
    }

    pub(super) async fn read_documents(&self) {
        for number in 0..=current_document() {
            let object = self.name("document", number);
            let (key, parameters) = (Some(object.as_str()), "cons=linearizable".to_owned());
            let read = Request { plane: Plane::Data, key, parameters, payload: None, wait: Duration::ZERO };
            let document = match self.retry(&read).await {
                Reply::Done(sample) => sample.payload.unwrap_or_default(),
                Reply::Refused(_) => Default::default(),
                Reply::Unknown => return self.see(Seen::Stuck { what: format!("{object} was not read") }),
            };
            self.see(Seen::Observed(Observation::Read { object, fields: coordination::fields(&document) }));
        }
    }
}

fn current_document() -> u64 {
    world::now().as_secs() / DOCUMENT_SECONDS
}
