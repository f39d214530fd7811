//! `odgm node slow`: the recent slow requests of the nodes.

use std::time::Duration;

use odgm_shard_client::GridClient;
use odgm_shard_protocol::protocol::Code;
use serde_json::{Value, json};

use super::health;
use crate::output::{self, Failure, Format, plain};

const HEADER: [&str; 9] =
    ["AGO", "NODE", "KIND", "TOTAL", "QUEUED", "SYNCING", "REPLICATING", "APPLYING", "KEY"];
const TIMES: [&str; 5] = ["total_ms", "queued_ms", "syncing_ms", "replicating_ms", "applying_ms"];

pub(super) async fn run(
    client: &GridClient,
    format: Format,
    name: Option<&str>,
    limit: usize,
) -> Result<(), Failure> {
    let mut nodes: Vec<Value> = health::ask_all(client, "op=slow").await;
    if nodes.is_empty() {
        // Reports a missing permission or an outage. Version 0.1.0 does not know this key.
        if let Err(error) = client.admin("health", None, &[], None).await
            && error.code() != Some(Code::InvalidKey)
        {
            return Err(error.into());
        }
        return Err(Failure::Refused(
            "the nodes run an earlier version, which keeps no slow requests".into(),
        ));
    }
    nodes.retain(|node| name.is_none_or(|name| node["node"] == name));
    let Some(first) = nodes.first() else {
        return Err(Failure::Refused(format!("no node named {} replied", name.unwrap_or_default())));
    };
    let mut requests = Vec::new();
    for node in &nodes {
        for request in node["requests"].as_array().into_iter().flatten().filter_map(Value::as_object) {
            requests.push(Value::from_iter(
                request.clone().into_iter().chain([("node".into(), node["node"].clone())]),
            ));
        }
    }
    requests.sort_by_key(|request| request["age_ms"].as_u64());
    requests.truncate(limit);
    if format == Format::Json {
        return Ok(output::line(json!(requests).to_string())?);
    }
    let none =
        format!("no request took longer than {} (limits.slow_request)", milliseconds(&first["threshold_ms"]));
    Ok(output::table(&HEADER, requests.iter().map(row).collect(), &none)?)
}

fn row(request: &Value) -> Vec<String> {
    let age = Duration::from_secs(request["age_ms"].as_u64().unwrap_or_default() / 1000);
    let named =
        [humantime::format_duration(age).to_string(), plain(&request["node"]), plain(&request["kind"])];
    let times = TIMES.map(|field| milliseconds(&request[field]));
    named.into_iter().chain(times).chain([plain(&request["key"])]).collect()
}

fn milliseconds(value: &Value) -> String {
    format!("{:.1} ms", value.as_f64().unwrap_or_default())
}
