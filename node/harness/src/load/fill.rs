//! Writes many values concurrently.

use bytes::Bytes;
use futures_util::StreamExt;
use odgm_shard_client::{GridClient, Put};

use crate::{collection, key};

/// Maximum number of puts in flight.
const MAX_IN_FLIGHT: usize = 64;

/// Puts values under these keys of a collection. Returns when all are acknowledged.
///
/// # Panics
/// Panics if a put is rejected or not acknowledged in time.
pub async fn fill<V: Into<Bytes>>(
    client: &GridClient,
    into: &str,
    values: impl IntoIterator<Item = (String, V)>,
) {
    let collection = &collection(into);
    let puts = values.into_iter().map(|(object, value)| async move {
        let put = client.put(collection, &key(&object), Put::value(value), None).await;
        put.unwrap_or_else(|error| panic!("{object}: {error}"));
    });
    futures_util::stream::iter(puts).buffer_unordered(MAX_IN_FLIGHT).collect::<()>().await;
}
