//! Assembles the [`Overview`] from the view of this node and the reports of the nodes that it reaches.

pub(crate) mod applications;
pub(crate) mod clients;
mod collections;
pub(crate) mod own;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::shard::traffic::{Interval, Latencies};
use serde_json::{Value, json};

use crate::context::NodeContext;
use crate::context::activity::INTERVAL;
use crate::health::snapshot::NodeSnapshot;
use crate::health::view::ClusterView;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::reports::overview::{ClusterName, NodeOverview, NodeState, Overview, Requests, Traffic};
use crate::reports::report::{Problem, WriteTotals};

/// Returns the overview, with the traffic of the last `intervals` intervals.
pub(crate) async fn overview(context: &Arc<NodeContext>, intervals: usize) -> Overview {
    let others = context.member.links.peers().into_keys().map(|peer| async move {
        match context.member.links.ask(peer, &NodeRequest::Report { intervals }).await {
            Ok(NodeReply::Report(report)) => Some((NodeId(peer.0), *report)),
            _ => None,
        }
    });
    let (own, others) = tokio::join!(own::report(context, intervals), join_all(others));
    let mut view = ClusterView::of(NodeSnapshot::take(context));
    let members = others.into_iter().flatten().filter(|(id, _)| view.node.records.nodes.contains_key(id));
    view.reports = members.chain([(view.node.node, own)]).collect();
    let (config, problems) = (&context.member.config.cluster, view.problems());
    Overview {
        node: view.node.name.clone(),
        cluster: ClusterName { id: view.node.cluster, name: config.name.clone(), root: config.root.clone() },
        state: Problem::state(&problems).to_owned(),
        problems,
        unordered_keys: view.reports.values().flat_map(|it| it.unordered_keys.iter().cloned()).collect(),
        tolerated_failures: view.availability.tolerated_failures,
        nodes: nodes(&view),
        collections: collections::describe(&view),
        interval_ms: INTERVAL.as_millis() as u64,
        traffic: traffic(&view),
    }
}

fn nodes(view: &ClusterView) -> Vec<NodeOverview> {
    let described = view.members().map(|(record, state)| {
        let report = view.reports.get(&record.id);
        let round_trip = view.node.reports.round_trip(record.id).filter(|_| state != NodeState::Absent);
        NodeOverview {
            name: record.name.clone(),
            zone: record.zone.clone(),
            state,
            version: record.program.version.clone(),
            replicas: view.node.records.replicas_on(record.id),
            round_trip_ms: round_trip.map(milliseconds),
            serving: report.map(|report| report.replicas.iter().filter(|it| it.is_serving).count()),
            resources: report.map(|report| report.resources.clone()),
            problems: report.map(|report| report.problems.clone()).unwrap_or_default(),
        }
    });
    let mut nodes: Vec<_> = described.collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}

/// Adds up the intervals of equal age, newest first.
fn traffic(view: &ClusterView) -> Vec<Traffic> {
    let mut sums: Vec<Interval> = Vec::new();
    for report in view.reports.values() {
        sums.resize_with(sums.len().max(report.traffic.len()), Interval::default);
        sums.iter_mut().zip(&report.traffic).for_each(|(sum, interval)| sum.add(interval));
    }
    let rate = |count: u64| count as f64 / INTERVAL.as_secs_f64();
    let summary = |latencies: &Latencies| {
        let [p50_ms, p99_ms] = [0.5, 0.99].map(|fraction| latencies.quantile(fraction).map(milliseconds));
        Requests { per_second: rate(latencies.count()), p50_ms, p99_ms }
    };
    let point = |(age, interval): (usize, &Interval)| {
        let total = |count: fn(&WriteTotals) -> u64| {
            rate(
                view.reports
                    .values()
                    .filter_map(|report| report.writes.get(age))
                    .map(count)
                    .fold(0, u64::saturating_add),
            )
        };
        let [reads, writes, lists] = interval.latencies.each_ref().map(summary);
        Traffic {
            reads,
            writes,
            lists,
            failed_per_second: rate(interval.failed),
            refused_per_second: total(|it| it.refused),
            captured_per_second: total(|it| it.captured),
            dropped_per_second: total(|it| it.dropped),
        }
    };
    sums.iter().enumerate().map(point).collect()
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
