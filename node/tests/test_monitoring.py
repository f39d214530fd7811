"""The metrics, the alert rules and the dashboard, with promtool and a real Prometheus."""

import contextlib
import json
import re
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import odgm
import pytest
import yaml
from nodes import DEADLINE, REPOSITORY, Node, free_port, prepare_cluster, running, until

RULES_FILE = REPOSITORY / "helm/monitoring/alerts.yaml"
RULES = yaml.safe_load(RULES_FILE.read_text())["groups"][0]["rules"]
DASHBOARD = json.loads((REPOSITORY / "helm/monitoring/dashboard.json").read_text())
QUERIES = [target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]]
MANUAL = (REPOSITORY / "docs/operate/monitoring.md").read_text()
CATALOG_SOURCE = (REPOSITORY / "node/daemon/src/process/telemetry/catalog.rs").read_text()
CATALOG = set(re.findall(r'"((?:odgm|process)_\w+)"', CATALOG_SOURCE))

# For each alert: a series of a healthy cluster, and the values with which the alert fires instead.
CASES = {
    "OdgmDown": ("up", "1x180", "0x180"),
    "OdgmNoMajority": ("odgm_cluster_has_majority", "1x180", "0x180"),
    "OdgmNodeAbsent": ('odgm_nodes,state="absent"', "0x177 1x2", "1x180"),
    "OdgmPartitionsLeaderless": ("odgm_partitions_leaderless", "0x180", "2x180"),
    "OdgmDiskFull": ("odgm_disk_read_only", "0x180", "1x180"),
    "OdgmDiskFillingUp": ("odgm_disk_free_bytes", "300x180", "390-1x180"),
    "OdgmReplicaLagging": ("odgm_replica_lag_entries", "200x180", "0+100x180"),
    "OdgmFrequentElections": ("odgm_elections_total", "0x170 20x9", "0+5x180"),
    "OdgmSlowSyncs": ('odgm_log_sync_seconds_bucket,le="0.1"', "0+100x180", "0+50x180"),
    "OdgmRequestsFailing": ('odgm_requests_total,code="BUSY"', "0+1x180", "0+50x180"),
    "OdgmRequestPanicked": ("odgm_request_panics_total", "1x180", "0x170 1x9"),
    "OdgmReplicasDiffer": ("odgm_shards_inconsistent", "0x180", "1x180"),
    "OdgmCapturedSamplesDropped": ("odgm_capture_dropped_total", "7x180", "0+1x180"),
    "OdgmWritesRefused": ("odgm_recently_refused_writes", "3x160 stale", "_x174 3 stale"),
    "OdgmQuotaNearlyReached": ("odgm_quota_used_ratio", "0.8x180", "0.95x180"),
    "OdgmQueueItemsFailed": ('odgm_queue_items,state="failed"', "0x180", "1x180"),
    "OdgmMirrorLagging": ("odgm_mirror_lag_seconds", "75x180", "0+60x180"),
    "OdgmRobotLagging": ("odgm_fleet_lag_seconds", "30x176 3000x3", "0+60x180"),
    "OdgmRobotHasProblems": ("odgm_fleet_problems", "0x170 1x9", "1x180"),
    "OdgmBackupOverdue": ("odgm_backup_timestamp_seconds", "0x180", "-200000x180"),
    "OdgmNotHealthy": ("odgm_problems", "0x180", "1x180"),
    "OdgmAccessProblems": ("odgm_access_problems", "0x180", "1x180"),
    "OdgmCertificateExpiring": ("odgm_certificate_expiry_timestamp_seconds", "9000000x180", "900000x180"),
    "OdgmUpgradeNotFinalized": ("odgm_upgrade_pending", "1x180", "1x4400"),
}
AFTER_DAYS = "OdgmUpgradeNotFinalized"
OTHER_SERIES = {
    "odgm_disk_kept_bytes": "50x180",
    "odgm_disk_total_bytes": "1000x180",
    "odgm_partitions": "4x180",
    'odgm_log_sync_seconds_bucket,le="1"': "0+100x180",
    'odgm_log_sync_seconds_bucket,le="+Inf"': "0+100x180",
    'odgm_requests_total,code="OK"': "0+100x180",
}


def fetch(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=DEADLINE) as response:
        return str(response.read().decode())


def metrics_in(expression: str) -> set[str]:
    return {name.removesuffix("_bucket") for name in re.findall(r"\b(?:odgm|process)_\w+", expression)}


def selector(series: str) -> str:
    name, *labels = series.split(",")
    return name + "{" + ",".join(['job="odgm"', *labels]) + "}"


@pytest.mark.needs("promtool")
def test_each_alert_fires_alone_for_its_fault(tmp_path: Path) -> None:
    assert list(CASES) == [rule["alert"] for rule in RULES]

    def scenario(firing: str | None) -> dict[str, Any]:
        values = OTHER_SERIES | {name: bad if alert == firing else good for alert, (name, good, bad) in CASES.items()}
        series = [{"series": selector(name), "values": them} for name, them in values.items()]
        expected = [{"labels": f'{{alertname="{firing}"}}', "value": 1}] if firing else []
        time = "73h" if firing == AFTER_DAYS else "179m"
        check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": time}
        return {"interval": "1m", "input_series": series, "promql_expr_test": [check | {"exp_samples": expected}]}

    def evaluate(interval: str, alerts: list[str | None]) -> None:
        tests = {"rule_files": [str(RULES_FILE)], "evaluation_interval": interval, "tests": list(map(scenario, alerts))}
        (tmp_path / "tests.yaml").write_text(json.dumps(tests))
        subprocess.run(["promtool", "test", "rules", tmp_path / "tests.yaml"], check=True)

    evaluate("1m", [None, *(alert for alert in CASES if alert != AFTER_DAYS)])
    evaluate("1h", [AFTER_DAYS])


def test_the_manual_has_every_alert_and_metric() -> None:
    assert re.findall(r"^### (Odgm\w+)\n\n\S", MANUAL, re.MULTILINE) == [rule["alert"] for rule in RULES]
    reference = (REPOSITORY / "docs/reference/metrics.md").read_text()
    assert set(re.findall(r"^\| `((?:odgm|process)_\w+)` ", reference, re.MULTILINE)) == CATALOG
    crates = "node/daemon", "shard/server", "shard/state"
    sources = [path for crate in crates for path in (REPOSITORY / crate / "src").rglob("*.rs")]
    code = "".join(path.read_text() for path in sources if path.name != "catalog.rs")
    assert {name for name in CATALOG if f'"{name}"' not in code} == set()


@pytest.mark.needs("helm")
def test_the_chart_installs_the_rules_and_the_dashboard() -> None:
    values = "prometheusRule.enabled=true,grafanaDashboard.enabled=true"
    command = ["helm", "template", "grid", str(REPOSITORY / "helm"), "--namespace", "edge", "--set", values]
    rule, dashboard = sorted(
        yaml.safe_load_all(subprocess.check_output([*command, "--show-only", "templates/monitoring.yaml"])),
        key=lambda document: document["kind"] != "PrometheusRule",
    )
    own = 'job="grid-odgm", namespace="edge"'
    scoped = [it | {"expr": it["expr"].replace('job=~".*odgm.*"', own)} for it in RULES]
    assert rule["spec"]["groups"][0]["rules"] == scoped
    assert json.loads(dashboard["data"]["odgm.json"]) == DASHBOARD


@contextlib.contextmanager
def prometheus(directory: Path, nodes: list[Node]) -> Iterator[str]:
    """Yields the URL of its query API."""
    targets = [node.url.removeprefix("http://") for node in nodes]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES_FILE)],
        "scrape_configs": [{"job_name": "odgm", "static_configs": [{"targets": targets}]}],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_port()}"
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", *options, "--log.level=warn"], cwd=directory) as process:
        try:
            yield f"http://{address}/api/v1/query"
        finally:
            process.kill()


@contextlib.contextmanager
def small_disk(path: Path) -> Iterator[Path]:
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "odgm", path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


@pytest.mark.needs("root", "prometheus", "promtool")
def test_prometheus_scrapes_three_nodes_and_alerts(tmp_path: Path) -> None:
    jobs = {"name": "jobs", "partitions": 1, "limits": {"objects": 2}}
    nodes = prepare_cluster(tmp_path, {"name": "fleet", "replicas": 3, "capture": [{"keys": "fleet/**"}]}, jobs)
    for node in nodes:
        node.config["storage"] = {"log": {"segment_bytes": "4MiB"}, "data": {"write_buffer_bytes": "16MiB"}}
    with (
        small_disk(nodes[0].directory / "data") as disk,
        running(nodes),
        prometheus(tmp_path, nodes) as api,
        odgm.connect(nodes[0].endpoint, timeout=DEADLINE) as grid,
    ):

        def query(expression: str) -> list[Any]:
            try:
                return list(json.loads(fetch(f"{api}?query={urllib.parse.quote(expression)}"))["data"]["result"])
            except OSError:
                time.sleep(0.2)
                return []

        def firing() -> set[str]:
            time.sleep(0.5)
            return {alert["metric"]["alertname"] for alert in query('ALERTS{alertstate="firing"}')}

        for number in range(20):
            grid.collection("fleet").put(f"o{number}", "x")
        assert grid.collection("fleet").get("missing") is None
        grid.collection("jobs").put_many({"a": "x", "b": "x"})
        assert grid.collection("jobs").claim(ttl=3600, renew=False)
        nodes[0].run("backup", str(tmp_path / "backup"), "jobs")
        nodes[0].set_site(nodes[0].endpoint)
        nodes[0].run("mirror", "jobs", "--to", "site", "--as", "copy", "--once")
        for panel in QUERIES:
            expression = panel.replace("$job", "odgm").replace("$namespace", ".*").replace("$__rate_interval", "1m")
            until(lambda: query(expression))  # noqa: B023
        until(lambda: query('sum(odgm_collection_objects{collection="fleet"}) == 20'))
        until(lambda: query("sum(odgm_elections_total) >= 5"))
        with pytest.raises(odgm.Error, match="limits.objects"):
            grid.collection("jobs").put("c", "x")
        until(lambda: query('ALERTS{alertname="OdgmWritesRefused", collection="jobs", reason="quota"}'))

        texts = [fetch(f"{node.url}/metrics") for node in nodes]
        for text in texts:
            subprocess.run(["promtool", "check", "metrics"], input=text.encode(), check=True)
        scraped = set(re.findall(r"^# TYPE (\w+)", "".join(texts), re.MULTILINE))
        used = metrics_in(" ".join([*QUERIES, *(rule["expr"] for rule in RULES)]))
        # These nodes have no certificate and no sync.
        certificates = {f"odgm_{port}certificate_expiry_timestamp_seconds" for port in ("", "http_")}
        assert used - scraped == certificates | {"odgm_sync_lag_seconds", "odgm_sync_command_lag_seconds"}
        assert used | scraped <= CATALOG and firing() == set()

        with contextlib.suppress(OSError), open(disk / "filler", "wb", buffering=0) as filler:
            while query("odgm_disk_read_only == 1") == []:
                filler.write(bytes(8 << 20))
                time.sleep(0.1)
        nodes[1].kill()
        nodes[2].kill()
        until(lambda: firing() >= {"OdgmDiskFull", "OdgmNoMajority"})
