"""The traffic of a robot whose data does not change."""

import json
import time
from contextlib import closing
from threading import Timer

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, prepare_cluster, running, until
from stock import PASSWORD, configure

NAMES = ["twins", "tasks", "maps", "telemetry", "logs"]


@pytest.mark.needs("openssl")
def test_five_syncs_and_mirrors_take_15_kb_a_minute_and_still_find_changes(tmp_path):
    collections = [{"name": name} for name in NAMES]
    sites, robot = prepare_cluster(tmp_path, *collections), Node(tmp_path, "robot7")
    configure(sites, tmp_path, "peer", "tls")
    for site in sites:
        site.config["raft"] = {"election": "2s..3s"}
    (password := tmp_path / "password").write_text(PASSWORD)
    login = {"user": "admin", "cacert": str(tmp_path / "ca.pem")}
    with (
        running(sites),
        closing(Proxy(sites[0])) as wire,
        odgm.connect(sites[1].endpoint, timeout=30, password=PASSWORD, **login) as site,
    ):
        until(lambda: site.admin("cluster")["formats"] >= 8)
        remote = login | {"password_file": str(password), "connect": [wire.endpoint.replace("tcp", "tls")]}
        copies = [remote | {"collection": name, "objects": "robot7:"} for name in NAMES]
        robot.config |= {"collections": collections, "sync": copies[:3], "mirror": copies[3:]}
        with running([robot]), odgm.connect(robot.endpoint) as onboard:
            for name in NAMES:
                onboard.collection(name).put("robot7:a", 1)
                assert onboard.synced(name, wait=DEADLINE)
            time.sleep(5)
            carried, began = [], time.time()

            def note():
                carried.append(wire.request_bytes + wire.reply_bytes)

            # No timer of the idle robot is longer than a minute. Other robots are busy meanwhile.
            note()
            Timer(59, note).start()
            while len(carried) < 2:
                for name in NAMES:
                    site.collection(name).put(f"robot8:{int(time.time())}", 1)
                time.sleep(1)
            print(used := carried[1] - carried[0], "bytes")
            assert used <= 15_000
            [listed] = site.admin("fleet")
            assert [sync["state"] for sync in listed["syncs"]] == ["connected"] * 5
            assert max(sync["lag_ms"] for sync in listed["syncs"]) < 45_000
            record = "robot7:@logs"
            until(lambda: json.loads(site.collection("odgm-mirrors").get(record).text)["updated_unix_ms"] > began * 1000)
            with wire.cut():
                site.collection("tasks").put("robot7:missed", 2)
            assert onboard.synced("tasks", wait=DEADLINE) and onboard.collection("tasks").get("robot7:missed")
