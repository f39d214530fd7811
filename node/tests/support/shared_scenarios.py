"""Plays the scenarios that all clients pass. `shard/client/tests/README.md` describes them."""

import contextlib
import json
import os
import socket
import threading
import time
from typing import Any

import odgm
import pytest
from nodes import DEADLINE, REPOSITORY, Proxy

FIRST_STEP: dict[str, Any] = {"do": "connect", "wait": 5000}
THIS_PROCESS = f"{socket.gethostname()}:{os.getpid()}"


def cases(name: str) -> Any:
    return json.loads((REPOSITORY / "shard/client/tests" / name).read_text())


def play(grid: odgm.Grid, name: str, proxy: Proxy, scenario: dict[str, Any]) -> None:
    grid.create_collection(name, **scenario["collection"]).count()
    kept: dict[str, Any] = {}
    with contextlib.ExitStack() as stack:
        for step in [FIRST_STEP, *scenario["steps"]]:
            if step["do"] == "connect":
                remote = odgm.connect(proxy.endpoint, timeout=5, wait=step["wait"] / 1000)
                kept["grid"] = stack.enter_context(remote)
                continue
            try:
                given = run(step, remote.collection(name), proxy, kept)
            except odgm.Refused as error:
                assert error.code == step.get("fails"), step
            else:
                assert "fails" not in step and given == step.get("gives", given), step


def run(step: dict[str, Any], things: odgm.Collection, proxy: Proxy, kept: dict[str, Any]) -> object:
    key, name, seconds = step.get("key", ""), step.get("id", "watch"), step.get("ms", 0) / 1000
    times = {"ttl": step.get("ttl", 600_000) / 1000, "wait": step.get("wait", 0) / 1000}
    match step["do"]:
        case "put":
            things.put(key, step["value"])
        case "get":
            return (item := things.get(key)) and item.text
        case "increment":
            return things.increment(key)
        case "lock":
            kept[name] = things.lock(key, **times).acquire()
        case "touch":
            things.touch(key, None)
        case "locks":
            kept[key] = [things.lock(f"{key}{number}", **times).acquire() for number in range(step["count"])]
        case "is_own":
            return (item := things.get(key)) and item.text == THIS_PROCESS
        case "cancel":
            with contextlib.suppress(SystemExit), kept[name]:
                raise SystemExit
        case "shut_down":
            deadline = time.monotonic() + DEADLINE
            kept["grid"].close()
            assert time.monotonic() < deadline
        case "cancel_lock":
            lock = things.lock(key, ttl=times["ttl"])
            threading.Timer(seconds, lock.release).start()
            with pytest.raises(odgm.Closed):
                lock.acquire()
        case "claim":
            options = {option: step[option] for option in ("max_attempts", "renew") if option in step}
            claim = kept[name] = things.claim(retry_delay=step.get("retry_delay", 1000) / 1000, **times, **options)
            return claim and [claim.key, claim.attempt]
        case "held":
            return kept[name].held
        case "finish" | "finish_eventually" | "release" as method:
            getattr(kept[name], method)()
        case "fail":
            kept[name].fail("no pallets")
        case "failed":
            return [list(failure) for failure in things.failed()]
        case "put_back":
            things.put_back(key)
        case "watch":
            kept[name] = things.watch(initial=True)
        case "next":
            event = kept[name].poll(DEADLINE)
            return [event.key, event.text]
        case _:
            inject(step, proxy)
    return None


def inject(step: dict[str, Any], proxy: Proxy) -> None:
    seconds = step.get("ms", 0) / 1000
    match step["do"]:
        case "cut":
            stack = contextlib.ExitStack()
            stack.enter_context(proxy.cut())
            timer = threading.Timer(seconds, stack.close)
            timer.daemon = True
            timer.start()
        case "lose_replies":
            proxy.withholds_replies = True
            threading.Timer(seconds, reconnect, [proxy]).start()
        case other:
            pytest.fail(f"unknown step {other}")


def reconnect(proxy: Proxy) -> None:
    with proxy.cut():
        proxy.withholds_replies = False
