//! Finds out how far a standby had followed its source. With that, a sync tells its earlier values from later ones.

use std::sync::Arc;
use std::time::Duration;

use odgm_node_mirror::mirror::ancestors_of_standby;
use odgm_node_mirror::stored::MIRROR_STATE;
use odgm_shard_client::{ClientOptions, GridClient};
use odgm_shard_protocol::model::{Ancestor, CollectionRole};
use odgm_shard_protocol::object::CollectionName;

use super::handles::Admin;
use crate::clients::local_session::LocalSession;

/// A promotion does not wait longer for the record of the mirror.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns `None` if the collection keeps its ancestors, because no mirror has filled it.
pub(super) async fn ancestors(admin: &Admin, name: &CollectionName) -> Option<Vec<Ancestor>> {
    let map = admin.member.records();
    let collection =
        &map.collections.get(name).filter(|it| it.record.role() != CollectionRole::Promoted)?.record;
    let options =
        ClientOptions { deadline: TIMEOUT, ..ClientOptions::under(&admin.member.config.cluster.root).ok()? };
    let client = GridClient::new(Arc::new(LocalSession(admin.clients.clone())), options);
    let record = client.collection(MIRROR_STATE).ok()?.get(name.as_str()).await.ok()??;
    ancestors_of_standby(
        &record.value,
        collection.origin(),
        collection.standby.unwrap_or_default().promotions,
    )
}
