//! Collects what applications do on this node and on the nodes that it reaches.

use futures_util::future::join_all;
use odgm_shard_protocol::object::{CollectionName, NodeId};
use odgm_shard_server::runtime::{CoreRuntime, Runtime, unix_ms};
use odgm_storage::unpoisoned::Unpoisoned;
use serde_json::{Value, json};

use super::own::READ_TIMEOUT;
use crate::context::NodeContext;
use crate::context::activity::INTERVAL;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::reports::applications::{Applications, Inventory, SlowRequest};
use crate::reports::writes::RATE_INTERVALS;

/// Length at which the key of a slow request is truncated.
const PATH_CHARS: usize = 300;

/// Returns the document of the console, for a visitor who may read the objects of some collections.
pub(crate) async fn document(context: &NodeContext, may_read: impl Fn(&str) -> bool) -> Value {
    let records = context.member.records();
    let members =
        context.member.links.peers().into_keys().filter(|peer| records.nodes.contains_key(&NodeId(peer.0)));
    let others = members.map(|peer| async move {
        match context.member.links.ask(peer, &NodeRequest::Applications).await {
            Ok(NodeReply::Applications(report)) => Some(*report),
            _ => None,
        }
    });
    let (own, others) = tokio::join!(report(context), join_all(others));
    let mut sum = Applications::sum(others.into_iter().flatten().chain([own]));
    sum.redact(may_read);
    let mut document = json!(sum);
    document["unix_ms"] = json!(unix_ms(CoreRuntime::wall_clock()));
    document["captured_within_ms"] = json!(INTERVAL.as_millis() as usize * RATE_INTERVALS);
    document["slow_ms"] = json!(context.member.config.limits.slow_request.duration().as_secs_f64() * 1000.0);
    document
}

/// Returns this node's part.
pub(crate) async fn report(context: &NodeContext) -> Applications {
    let inventory = context.inventory.get(&context.member, READ_TIMEOUT).await;
    let (name, activity) = (&context.member.config.node.name, &context.activity);
    let Inventory { taken, mut collections, mut mirrors } = inventory.as_deref().cloned().unwrap_or_default();
    let elapsed = odgm_transport::uptime::now().saturating_sub(taken);
    for census in collections.values_mut() {
        census.advance(elapsed.as_millis() as u64);
    }
    mirrors.extend(activity.syncs.lock().unpoisoned().values().cloned());
    let writes = activity.writes.lock().unpoisoned().summary.as_ref().clone();
    let events = activity.timeline.lock().unpoisoned().events(name, context.member.now());
    let (nodes, slow) = (inventory.iter().map(|_| name.clone()).collect(), slow_requests(context));
    Applications::sum([Applications {
        nodes,
        collections,
        writes,
        mirrors,
        unlisted_mirrors: 0,
        slow,
        events,
    }])
}

fn slow_requests(context: &NodeContext) -> Vec<SlowRequest> {
    let config = &context.member.config;
    let requests = context.host.budget.traffic().slow().into_iter().map(|request| {
        let (collection, path) = split_key(&config.cluster.root, &request.key).unwrap_or(("*", &request.key));
        SlowRequest {
            node: config.node.name.clone(),
            age_ms: request.age.as_millis() as u64,
            kind: request.kind,
            collection: collection.to_owned(),
            path: Some(path.chars().take(PATH_CHARS).collect()),
            phases_us: request.phases.map(|phase| phase.as_micros() as u64),
        }
    });
    requests.collect()
}

/// Returns the collection that a key names, and the rest. A key with wildcards may name none.
fn split_key<'a>(root: &str, key: &'a str) -> Option<(&'a str, &'a str)> {
    let below = key.strip_prefix(root)?.strip_prefix('/')?;
    let below = if below.starts_with('@') { below.split_once('/')?.1 } else { below };
    below.split_once('/').filter(|(collection, _)| CollectionName::parse(collection).is_ok())
}
