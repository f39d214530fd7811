//! Serves `openapi.yaml` as JSON, with the root of this cluster in its paths. It has no secret, and needs no login.

use std::sync::{Arc, LazyLock};

use axum::extract::{Extension, State};
use axum::response::Json;
use odgm_shard_protocol::protocol::parameters::percent_encode;
use serde_json::Value;

use super::error::Result;
use super::seats::Seat;
use super::site::Site;

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
    yaml_serde::from_str(include_str!("openapi.yaml")).expect("the description is valid YAML")
});

pub(super) async fn serve(
    State(site): State<Arc<Site>>,
    Extension(seat): Extension<Arc<Seat>>,
) -> Result<Json<Value>> {
    seat.check_ordinary()?;
    let root = Vec::from_iter(site.client.options().keys.root().split('/').map(percent_encode)).join("/");
    let rooted = |(path, item): (String, Value)| (path.replacen("/odgm/", &format!("/{root}/"), 1), item);
    let mut description = DESCRIPTION.clone();
    if let Some(paths) = description["paths"].as_object_mut() {
        *paths = std::mem::take(paths).into_iter().map(rooted).collect();
    }
    Ok(Json(description))
}
