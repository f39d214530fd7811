//! The overview of a cluster, which the console and `odgm cluster status` show. Any node assembles it from its own
//! snapshot and the reports of the nodes that it reaches, so it needs no majority.

mod collections;
pub(crate) mod own;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::shard::traffic::{Interval, Latencies};
use odgm_storage::unpoisoned::Unpoisoned;
use serde_json::{Value, json};

use crate::context::NodeContext;
use crate::health::activity::INTERVAL;
use crate::health::availability::Availability;
use crate::health::report::{NodeReport, Problem};
use crate::health::snapshot::NodeSnapshot;
use crate::peers::messages::{NodeReply, NodeRequest};

type Reports = BTreeMap<NodeId, NodeReport>;

/// Returns the overview, with the traffic of the last `intervals` intervals.
pub(crate) async fn overview(context: &Arc<NodeContext>, intervals: usize) -> Value {
    let others = context.member.links.peers().into_keys().map(|peer| async move {
        match context.member.links.ask(peer, &NodeRequest::Report { intervals }).await {
            Ok(NodeReply::Report(report)) => Some((NodeId(peer.0), *report)),
            _ => None,
        }
    });
    let (own, others) = tokio::join!(own::report(context, intervals), join_all(others));
    let node = NodeSnapshot::take(context);
    let members = others.into_iter().flatten().filter(|(id, _)| node.records.nodes.contains_key(id));
    let reports: Reports = members.chain([(context.member.node, own)]).collect();
    let availability = Availability::of(&node);
    let mut problems = availability.diagnose();
    problems.extend(reports.values().flat_map(|report| report.problems.iter().cloned()));
    problems.sort_by_key(|problem| !problem.is_outage);
    let config = &context.member.config.cluster;
    json!({
        "node": node.name,
        "cluster": {"id": node.cluster, "name": config.name, "root": config.root},
        "state": Problem::state(&problems),
        "problems": problems,
        "nodes": nodes(context, &node, &reports),
        "collections": collections::describe(&node, &availability, &reports),
        "interval_ms": INTERVAL.as_millis() as u64,
        "traffic": traffic(&reports),
    })
}

fn nodes(context: &NodeContext, node: &NodeSnapshot, reports: &Reports) -> Value {
    let round_trips = context.activity.round_trips.lock().unpoisoned().clone();
    let mut records: Vec<_> = node.records.nodes.values().map(|known| &known.record).collect();
    records.sort_by_key(|record| &record.name);
    let described = records.into_iter().map(|record| {
        let report = reports.get(&record.id);
        let state = match (record.id == node.node || node.peers.contains_key(&record.id), record.drained) {
            (false, _) => "absent",
            (true, true) => "drained",
            (true, false) => "present",
        };
        json!({
            "name": record.name, "zone": record.zone, "state": state, "version": record.program.version,
            "replicas": node.records.replicas_on(record.id),
            "round_trip_ms": round_trips.get(&record.id).filter(|_| state != "absent").map(|it| milliseconds(*it)),
            // Null for a node that did not report: it is absent, slow, or runs an earlier version.
            "serving": report.map(|report| report.replicas.iter().filter(|replica| replica.is_serving).count()),
            "resources": report.map(|report| &report.resources),
            "problems": report.map_or(&[][..], |report| &report.problems),
        })
    });
    described.collect()
}

/// Adds up the intervals of equal age, newest first.
fn traffic(reports: &Reports) -> Value {
    let mut sums: Vec<Interval> = Vec::new();
    for report in reports.values() {
        sums.resize_with(sums.len().max(report.traffic.len()), Interval::default);
        sums.iter_mut().zip(&report.traffic).for_each(|(sum, interval)| sum.add(interval));
    }
    let rate = |count: u64| count as f64 / INTERVAL.as_secs_f64();
    let summary = |latencies: &Latencies| {
        let [p50, p99] = [0.5, 0.99].map(|fraction| latencies.quantile(fraction).map(milliseconds));
        json!({"per_second": rate(latencies.count()), "p50_ms": p50, "p99_ms": p99})
    };
    let point = |interval: &Interval| {
        let [reads, writes, lists] = interval.latencies.each_ref().map(summary);
        json!({"reads": reads, "writes": writes, "lists": lists, "failed_per_second": rate(interval.failed)})
    };
    sums.iter().map(point).collect()
}

/// Returns the slow requests of this node, oldest first.
pub(crate) fn slow_requests(context: &NodeContext) -> Value {
    let requests = context.host.budget.traffic().slow().into_iter().map(|request| {
        let [queued, syncing, replicating, applying] = request.phases.map(milliseconds);
        json!({
            "age_ms": request.age.as_millis() as u64, "kind": request.kind, "key": request.key,
            "total_ms": milliseconds(request.phases.iter().sum()),
            "queued_ms": queued, "syncing_ms": syncing, "replicating_ms": replicating, "applying_ms": applying,
        })
    });
    json!({
        "node": context.member.config.node.name,
        "threshold_ms": milliseconds(context.member.config.limits.slow_request.duration()),
        "requests": Value::from_iter(requests),
    })
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}
