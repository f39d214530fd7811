//! Serializes the reply streams of the queryables that one query reaches. If the caller stops reading, only the
//! first stream waits, and the others find that the caller is gone.
//!
//! Upstream cause: zenoh would make each stream wait for the full timeout (`wait_before_close`) in sequence. It
//! also gives a query no public id, so the clones of a query are recognized by the address of their shared key
//! expression (`QueryInner` in zenoh's api/queryable.rs).

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use crate::unpoisoned::Unpoisoned;

/// Held while a reply of a stream is sent.
pub(crate) type Turn = Mutex<()>;

/// The turns of the queries that are being answered with streams.
#[derive(Default)]
pub(crate) struct Turns(Mutex<HashMap<usize, Weak<Turn>>>);

impl Turns {
    /// Returns the turn of a query. The caller must keep the query alive while it keeps the turn.
    pub(crate) fn of(&self, query: &zenoh::query::Query) -> Arc<Turn> {
        let shared = std::ptr::from_ref(query.key_expr()).addr();
        let mut turns = self.0.lock().unpoisoned();
        if let Some(turn) = turns.get(&shared).and_then(Weak::upgrade) {
            return turn;
        }
        if turns.len() == turns.capacity() {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let turn = Arc::default();
        turns.insert(shared, Arc::downgrade(&turn));
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::SessionOptions;
    use crate::zenoh::ZenohSession;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn zenoh_shares_the_key_expression_between_the_clones_of_one_query_only() {
        let session = ZenohSession::open(&SessionOptions::default(), "turns").await.unwrap();
        let one = session.zenoh().declare_queryable("turns/*").await.unwrap();
        let other = session.zenoh().declare_queryable("turns/**").await.unwrap();
        let mut queries = Vec::new();
        for _ in 0..2 {
            session.zenoh().get("turns/a").callback(drop).await.unwrap();
            queries.extend([one.recv_async().await.unwrap(), other.recv_async().await.unwrap()]);
        }
        let turns = Turns::default();
        let turns: Vec<_> = queries.iter().map(|query| turns.of(query)).collect();
        assert!(Arc::ptr_eq(&turns[0], &turns[1]) && Arc::ptr_eq(&turns[2], &turns[3]));
        assert!(!Arc::ptr_eq(&turns[0], &turns[2]));
    }
}
