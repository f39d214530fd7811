//! The advanced publishers of captured keys that are alive. They answer history queries themselves, and a
//! subscriber would deliver a second answer as further samples.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::session::LivenessHandler;

type Tokens = Mutex<BTreeSet<String>>;

/// The liveliness tokens that each watch has reported.
#[derive(Debug, Default)]
pub(super) struct Publishers(Mutex<Vec<Weak<Tokens>>>);

impl Publishers {
    /// Returns the handler for a watch. Its tokens count until it is dropped.
    pub(super) fn handler(&self) -> LivenessHandler {
        let (tokens, mut all) = (Arc::<Tokens>::default(), self.0.lock().unpoisoned());
        all.retain(|tokens| tokens.strong_count() > 0);
        all.push(Arc::downgrade(&tokens));
        Arc::new(move |token, is_alive| {
            let mut tokens = tokens.lock().unpoisoned();
            if is_alive {
                tokens.insert(token.to_string())
            } else {
                tokens.remove(token.as_str())
            };
        })
    }

    pub(super) fn any_of(&self, key: &str) -> bool {
        let head = format!("{key}/@adv/");
        self.0.lock().unpoisoned().iter().filter_map(Weak::upgrade).any(|tokens| {
            tokens
                .lock()
                .unpoisoned()
                .range(head.clone()..)
                .next()
                .is_some_and(|token| token.starts_with(&head))
        })
    }
}
