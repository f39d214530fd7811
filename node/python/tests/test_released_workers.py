"""The Python packages of earlier releases beside this one: on one queue, and when a claim or a lock fails."""

import contextlib
import importlib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import odgm
import pytest
from nodes import REPOSITORY, until

RELEASES = "13a93ad", "562a5f1"


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    directory = tmp_path_factory.mktemp("packages")
    for commit in RELEASES:
        command = ["git", "-C", REPOSITORY, "archive", f"--prefix=odgm_{commit}/", f"{commit}:node/python/src/odgm"]
        subprocess.run(["tar", "-x", "-C", directory], input=subprocess.check_output(command), check=True)
    sys.path.append(str(directory))
    yield [*(importlib.import_module(f"odgm_{commit}") for commit in RELEASES), odgm]
    sys.path.remove(str(directory))


@pytest.fixture
def queues(packages, node, grid, name):
    grid.create_collection(name, partitions=1)
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(it.connect(node.endpoint, timeout=30)).collection(name) for it in packages]


def outcome(package, call):
    try:
        call()
    except package.Error as error:
        return type(error).__name__
    return "ok"


def test_all_versions_share_one_queue(queues):
    jobs = {f"job{number:02}": number for number in range(90)}
    queues[-1].put_many(jobs)

    def work(queue):
        finished = []
        while len(finished) < 30:
            claim = queue.claim(wait=30, retry_delay=0)
            claim.renew()
            if claim.attempt == 1 and claim.json() % 3 == 0:
                claim.fail()
            else:
                claim.finish()
                finished.append(claim.key)
        return finished

    with ThreadPoolExecutor() as pool:
        assert sorted(key for finished in pool.map(work, queues) for key in finished) == list(jobs)
    assert queues[-1].count("**") == 0


ENDINGS = {
    "finish": lambda package, claim: claim.finish(),
    "steps": lambda package, claim: claim.finish(package.Increment("totals/done")),
    "renew": lambda package, claim: claim.renew(),
    "release": lambda package, claim: claim.release(),
    "fail": lambda package, claim: claim.fail(),
    "block": lambda package, claim: claim.__exit__(None, None, None),
}
QUIET = {"release", "fail", "block"}
# What happens during a claim, and the endings that then succeed in 0.3.0, in 0.4.0 and now. The others are a conflict.
EVENTS = {
    "nothing": (lambda it: None, ENDINGS, ENDINGS, ENDINGS),
    "a new value": (lambda it: it.put("job", 2), (), {"finish", *QUIET}, QUIET),
    "a touch": (lambda it: it.touch("job", 600), (), {"finish", *QUIET}, ENDINGS),
    "a note": (lambda it: it.put("job/note", 1), (), (), ENDINGS),
    "a lost renewal": (lambda it: it.touch("job/claim", 600), (), ENDINGS, ENDINGS),
    "a delete": (lambda it: it.delete("job"), (), (), ()),
    "a new object": (lambda it: (it.delete("job"), it.put("job", 1)), (), (), ()),
    "an expiry": (lambda it: (it.touch("job/claim", 0.001), until(lambda: it.get("job/claim.attempts"))), (), (), ()),
    "another worker": (lambda it: (it.delete("job/claim"), it.claim(renew=False)), (), (), ()),
}


@pytest.mark.parametrize("event", EVENTS)
def test_outcomes_of_a_claim(packages, queues, event):
    (happen, *successes), other = EVENTS[event], queues[-1]
    for package, queue, succeeding in zip(packages, queues, successes, strict=True):
        for ending, end in ENDINGS.items():
            other.delete("job")
            other.put("job", 1)
            claim = queue.claim(ttl=600, renew=False)
            happen(other)
            found = outcome(package, lambda end=end, package=package, claim=claim: end(package, claim))
            assert found == ("ok" if ending in succeeding else "Conflict"), (package, ending)
            if event == "a new value":
                assert other.get("job").json() == 2 and bool(other.get("job/claim")) == (package is packages[0])


def test_outcomes_of_a_lock(packages, queues):
    other = queues[-1]
    other.put("data", 1)
    for package, queue in zip(packages, queues, strict=True):
        assert outcome(package, queue.lock("data").acquire) == "Exists"
        with other.lock("dock"):
            assert outcome(package, queue.lock("dock", wait=0).acquire) == "Locked"
        with pytest.raises(package.LockLost), queue.lock("dock", ttl=600):
            other.delete("dock")
        lock = queue.lock("dock", ttl=1).acquire()
        other.delete("dock")
        with other.lock("dock") as successor:
            assert lock.wait_lost(30) and outcome(package, lock.release) == "ok"
            assert other.get("dock").created_revision == successor.token > lock.token
