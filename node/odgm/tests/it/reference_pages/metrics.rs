//! The table of `docs/reference/metrics.md`, from the catalog that also gives `/metrics` its help texts.

use odgm_node_daemon::process::telemetry::METRICS;

use super::page::check;

#[test]
fn the_metrics_page_matches_the_catalog() {
    let rows = METRICS.iter().map(|(name, labels, help)| format!("| `{name}` | {labels} | {help} |\n"));
    check(
        "metrics.md",
        &format!("| Metric | Labels | Meaning |\n|---|---|---|\n{}", String::from_iter(rows)),
    );
}
