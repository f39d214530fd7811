//! Where the relayed connections of a session come from. zenoh sees only its Unix socket.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use zenoh_protocol::core::ZenohIdProto;

use super::protection::Party;
use super::route::Route;
use crate::unpoisoned::Unpoisoned;

#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) address: Route,
    /// The common name of the client's certificate.
    pub(crate) certificate: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Origins(Mutex<HashMap<ZenohIdProto, Weak<Origin>>>);

impl Origins {
    /// Records an origin until the result is dropped. The session must have accepted the connection, because anyone
    /// can present an id.
    pub(super) fn add(&self, party: &Party, certificate: Option<String>) -> Arc<Origin> {
        let origin = Arc::new(Origin { address: party.address.clone(), certificate });
        let mut all = self.0.lock().unpoisoned();
        all.retain(|_, origin| origin.strong_count() > 0);
        all.insert(party.id, Arc::downgrade(&origin));
        origin
    }

    pub(crate) fn get(&self, id: ZenohIdProto) -> Option<Arc<Origin>> {
        self.0.lock().unpoisoned().get(&id)?.upgrade()
    }
}
