//! zenoh's own list of endpoints, for those with options that only zenoh understands.

use serde_json::{Value, json};
use zenoh::internal::runtime::Runtime;

use crate::endpoint;
use crate::options::Mode;
use crate::relay::Tunnels;

const ENDPOINTS: &str = "connect/endpoints";

pub(crate) fn is_dialed_by_zenoh(tunnels: &Tunnels, endpoint: &str) -> bool {
    let options = tunnels.options();
    options.mode == Mode::Client
        || options.connect_timeout.is_some()
        || options.settings().get("connect").is_some()
        || endpoint.starts_with("udp/")
        || tunnels.route(endpoint).is_none()
}

pub(super) fn get(runtime: &Runtime) -> Vec<String> {
    let endpoints = runtime.config().lock().get_json(ENDPOINTS).unwrap_or_default();
    serde_json::from_str(&endpoints).unwrap_or_default()
}

/// The only way to make zenoh dial is to start the runtime again, with a configuration that leaves it nothing else to do.
pub(super) async fn add(runtime: &Runtime, tunnels: &Tunnels, endpoint: &str) -> zenoh::Result<()> {
    let added = vec![tunnels.endpoint(endpoint)?];
    added[0].parse::<zenoh::config::EndPoint>()?;
    let before = runtime.config().lock().clone();
    for (key, value) in [
        ("listen/endpoints", json!([])),
        ("scouting/multicast/enabled", json!(false)),
        ("scouting/delay", json!(0)),
        ("open/return_conditions/connect_scouted", json!(false)),
        (ENDPOINTS, json!(added)),
    ] {
        set(runtime, key, &value);
    }
    // This does not wait for the peer.
    let started = runtime.clone().start().await;
    *runtime.config().lock() = before;
    set(runtime, ENDPOINTS, &json!([get(runtime), added].concat()));
    started
}

pub(super) fn remove(runtime: &Runtime, tunnels: &Tunnels, endpoint: &str) {
    let (mut others, removed) = (get(runtime), tunnels.endpoint(endpoint).unwrap_or_default());
    others.retain(|other| *other != removed);
    set(runtime, ENDPOINTS, &json!(others));
}

pub(super) async fn remove_resolving_to(runtime: &Runtime, address: String) {
    let mut others = get(runtime);
    let resolve = move || {
        others.retain(|other| !endpoint::is_own_by_name(std::slice::from_ref(&address), other));
        others
    };
    if let Ok(others) = tokio::task::spawn_blocking(resolve).await {
        set(runtime, ENDPOINTS, &json!(others));
    }
}

fn set(runtime: &Runtime, key: &str, value: &Value) {
    let written = runtime.config().lock().insert_json5(key, &value.to_string());
    written.expect("the value is valid for this key");
}
