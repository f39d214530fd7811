//! Turns a request that names a ROS topic into one for its stored key.

use axum::http::Method;
use odgm_shard_client::GridClient;
use odgm_shard_protocol::protocol::{Code, Plane};

use super::error::{HttpError, Result};
use super::target::{Objects, Parameters, asks_for_past};
use crate::topics::Topic;

/// The parameters that need one stored key. Other lists, and events, cover all keys of the topic.
const OF_ONE_KEY: [&str; 3] = ["sum", "min", "max"];
const OF_ALL_KEYS: [&str; 3] = ["end", "count", "where"];
/// Without these, a series is listed by its keys.
const OF_SAMPLES: [&str; 2] = ["count", "where"];

pub(super) async fn resolve(
    client: &GridClient,
    objects: &mut Objects,
    method: &Method,
    parameters: &Parameters,
) -> Result<()> {
    let has_any = |names: &[&str]| names.iter().any(|name| parameters.contains_key(*name));
    let Some(name) = objects.captured.wanted_topic().filter(|name| !name.contains('*')) else {
        return Ok(());
    };
    let is_range = asks_for_past(parameters) || has_any(&OF_ONE_KEY);
    if objects.plane == Plane::Data && objects.captured.is_series() {
        objects.pattern = objects.captured.without_samples() + if has_any(&OF_SAMPLES) { "/*" } else { "" };
    }
    if objects.plane == Plane::Event || (has_any(&OF_ALL_KEYS) && !is_range) {
        return Ok(());
    }
    let topic = Topic::find(client, &objects.collection, &objects.captured).await?;
    objects.pattern = match *method {
        Method::GET | Method::HEAD if asks_for_past(parameters) => topic.readable()?.to_string(),
        Method::GET | Method::HEAD if is_range => {
            format!("{}{}", topic.readable()?, if objects.captured.is_series() { "/*" } else { "" })
        }
        Method::GET | Method::HEAD => topic.newest()?.to_string(),
        Method::DELETE if topic.keys().count() > 1 => {
            let message = format!("topic {name} has several types or versions; delete each by its full key");
            return Err(HttpError::new(Code::InvalidKey, message));
        }
        Method::DELETE => topic.readable()?.to_string(),
        _ => topic.writable()?.to_string(),
    };
    objects.other_keys = topic.keys().skip(1).count();
    Ok(())
}
