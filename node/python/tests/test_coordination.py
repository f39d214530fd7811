import json
import signal
import uuid
from concurrent.futures import ThreadPoolExecutor

import odgm
import pytest
from nodes import DEADLINE, Node, Proxy, python, until


def waiters(grid: odgm.Grid, things: odgm.Collection) -> int:
    """Returns the number of callers that wait for the lock `dock`, by joining and leaving its queue."""
    selector = f"odgm/@cmd/{things.name}/*/dock?op=lock;ttl=10s;rid={uuid.uuid4().hex}"
    [joined], _ = (
        list(grid.session.get(f"{selector};wait={wait}")) for wait in ("50ms", "0")
    )
    assert joined.err is not None
    return int(json.loads(joined.err.payload.to_bytes())["position"]) - 1


def test_threads_hold_a_lock_in_turn_with_growing_tokens(
    things: odgm.Collection,
) -> None:
    log: list[int] = []

    def work(_: int) -> None:
        with things.lock("dock") as lock:
            log.append(lock.token)
            things.increment("visits")
            log.append(lock.token)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(12)))
    assert log == sorted(log) and len(set(log)) == 12
    assert things.get("dock") is None


def test_renewals_keep_a_lock_beyond_its_ttl(things: odgm.Collection) -> None:
    with things.lock("dock", ttl=2, holder="r7") as lock:
        until(lambda: len(things.history("dock")) > 4)
        assert lock.held and not lock.lost
        with pytest.raises(RuntimeError):
            lock.acquire()
    assert not lock.held and not lock.lost


def test_a_waiter_that_times_out_or_is_interrupted_leaves_the_queue(
    node: Node, grid: odgm.Grid, things: odgm.Collection
) -> None:
    with things.lock("dock", ttl=600):
        with pytest.raises(odgm.Locked):
            things.lock("dock", ttl=600, wait=0.1).acquire()
        assert waiters(grid, things) == 0
        program = (
            f"import odgm; odgm.connect().lock('{things.name}/dock', ttl=600).acquire()"
        )
        with python(node.endpoint, "-c", program) as waiter:
            until(lambda: waiters(grid, things) == 1)
            waiter.send_signal(signal.SIGINT)
            assert waiter.wait(DEADLINE) == -signal.SIGINT
    assert things.get("dock") is None


def test_a_deleted_lock_is_lost_and_its_successor_is_left_alone(
    things: odgm.Collection,
) -> None:
    successor = things.lock("dock")
    with pytest.raises(odgm.LockLost), things.lock("dock", ttl=2) as lock:
        things.delete("dock")
        successor.acquire()
        assert lock.wait_lost(DEADLINE) and not lock.held
    holder = things.get("dock")
    assert holder is not None and holder.created_revision == successor.token


def test_a_holder_that_is_cut_off_knows_before_another_gets_the_lock(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    lock = remote.lock(f"{things.name}/dock", ttl=1.5).acquire()
    with proxy.cut(), things.lock("dock") as successor:
        assert lock.lost and not lock.held and successor.token > lock.token
    lock.release()


def test_observers_see_each_leader_of_an_election(things: odgm.Collection) -> None:
    leaders = things.leaders("chief")
    assert next(leaders) is None
    for candidate in "a", "b":
        with things.lock("chief", holder=candidate) as lock:
            for leader in next(leaders), next(things.leaders("chief")):
                assert leader is not None and (
                    leader.text,
                    leader.created_revision,
                ) == (candidate, lock.token)
            things.touch("chief", 10)
        assert next(leaders) is None


@pytest.mark.parametrize("partitions", [1, 3])
def test_waiting_workers_finish_each_object_once(
    grid: odgm.Grid, name: str, partitions: int
) -> None:
    orders = grid.create_collection(name, partitions=partitions)

    def work() -> list[str]:
        done = []
        for _ in range(5):
            claim = orders.claim(wait=DEADLINE)
            assert claim is not None
            with claim:
                done.append(claim.key)
        return done

    keys = [f"order{number:02}" for number in range(15)]
    with ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(work) for _ in range(3)]
        for key in keys:
            orders.put(key, {})
        assert sorted(key for worker in workers for key in worker.result()) == keys
    assert orders.count("**") == 0 and list(orders.claims(wait=0)) == []


def test_a_failed_or_expired_claim_returns_its_object(
    grid: odgm.Grid, name: str
) -> None:
    orders = grid.create_collection(name, partitions=1)
    orders.put("order", {"pallets": 2})
    with pytest.raises(ZeroDivisionError), next(orders.claims()) as claim:
        claim.renew()
        print(claim.json()["pallets"] / 0)
    expired = orders.claim(ttl=0.5, wait=DEADLINE, renew=False, retry_delay=0)
    assert expired is not None and expired.attempt == 2
    with next(orders.claims(wait=DEADLINE)) as claim:
        with pytest.raises(odgm.Conflict):
            expired.finish(odgm.Increment("totals/done"))
        claim.finish(odgm.Increment("totals/done"))
    assert [(item.key, item.text) for item in orders.list("**")] == [
        ("totals/done", "1")
    ]


def test_empty_claims_write_nothing_to_the_log(grid: odgm.Grid, name: str) -> None:
    orders = grid.create_collection(name, partitions=1)
    orders.put("order", "x")
    next(orders.claims()).finish()
    before = grid.admin(f"shards/{name}/0")["applied"]
    assert [orders.claim() for _ in range(50)] == [None] * 50
    assert grid.admin(f"shards/{name}/0")["applied"] - before < 5


def test_a_forked_child_gets_errors_and_leaves_the_lock_of_its_parent(node: Node, things: odgm.Collection) -> None:
    program = f"""if True:
        import os, sys, odgm
        things = odgm.connect().collection("{things.name}")
        lock, cache = things.lock("dock").acquire(), things.cache()
        if os.fork() == 0:
            for call in odgm.connect, things.count, cache.sync, lock.release:
                try:
                    call()
                    sys.exit(1)
                except odgm.Error as error:
                    assert "forked" in str(error)
            sys.exit(0)
        assert os.wait()[1] == 0 and things.get("dock") is not None
    """
    with python(node.endpoint, "-c", program) as parent:
        assert parent.wait(DEADLINE) == 0
