"""How a claim ends during an outage, and when its grid closes."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor

import odgm
import odgm.aio
import pytest
from nodes import DEADLINE, Node, Proxy, python, until


@pytest.fixture
def jobs(grid: odgm.Grid, name: str) -> odgm.Collection:
    created = grid.create_collection(name, partitions=1)
    created.put("job", "x")
    return created


@pytest.mark.parametrize(("ending", "next_attempt"), [("finish", None), ("release", 1), ("fail", 2)])
def test_the_end_of_a_claim_outlasts_the_timeout(
    node: Node, jobs: odgm.Collection, caplog: pytest.LogCaptureFixture, ending: str, next_attempt: int | None
) -> None:
    with contextlib.closing(Proxy(node)) as proxy, odgm.connect(proxy.endpoint, timeout=2) as worker:
        claim = worker.collection(jobs.name).claim(ttl=600, retry_delay=0, wait=DEADLINE)
        with ThreadPoolExecutor() as pool:
            with proxy.stalled():
                ended = pool.submit(getattr(claim, ending))
                until(lambda: ended.done() or "the end of the claim" in caplog.text)
            ended.result()
    again = jobs.get("job") and jobs.claim(wait=DEADLINE)
    assert (again and again.attempt) == next_attempt


def test_the_end_of_a_claim_gives_up_when_it_has_expired(node: Node, jobs: odgm.Collection) -> None:
    with contextlib.closing(Proxy(node)) as proxy, odgm.connect(proxy.endpoint, timeout=2) as worker:
        claim = worker.collection(jobs.name).claim(ttl=2, wait=DEADLINE)
        assert claim
        with proxy.stalled(), pytest.raises(odgm.OutcomeUnknown):
            claim.finish()


@pytest.mark.parametrize(
    ("last_line", "next_attempt"),
    [
        ("grid.close()", 1),
        ("try: 1 / 0\nexcept Exception: grid.close()", 1),
        ("pass", 1),
        ("1 / 0", 2),
        ("with grid: 1 / 0", 2),
    ],
)
def test_only_a_crash_counts_as_an_attempt(
    node: Node, jobs: odgm.Collection, last_line: str, next_attempt: int
) -> None:
    program = (
        f"import odgm\ngrid = odgm.connect()\njob = grid.collection({jobs.name!r}).claim(ttl=600)\nprint(job.key)\n"
    )
    with python(node.endpoint, "-c", program + last_line) as worker:
        assert worker.communicate(timeout=DEADLINE)[0] == "job\n"
    again = jobs.claim(wait=DEADLINE)
    assert again and again.attempt == next_attempt


def test_closing_an_asyncio_grid_releases_its_claims(node: Node, jobs: odgm.Collection) -> None:
    async def work() -> None:
        async with odgm.aio.connect(node.endpoint) as worker:
            claim = await worker.collection(jobs.name).claim(ttl=600, renew=False)
            assert claim

    asyncio.run(work())
    again = jobs.claim()
    assert again and again.attempt == 1


def test_a_lost_claim_raises_but_ends_no_loop(jobs: odgm.Collection) -> None:
    single = jobs.claim(ttl=600)
    assert single and single.held
    with pytest.raises(odgm.Conflict), single:
        jobs.delete("job/claim")
    finished: list[bool] = []
    for job in jobs.claims(ttl=600, wait=0):
        with job:
            if not finished:
                jobs.delete("job/claim")
        finished.append(job.finished)
    assert finished == [False, True] and not job.held


def test_the_result_of_a_replaced_value_is_not_recorded(jobs: odgm.Collection) -> None:
    job = next(jobs.claims(ttl=600))
    jobs.put("job", "corrected")
    with pytest.raises(odgm.Conflict):
        job.finish(odgm.Increment("totals/done"))
    assert jobs.get("totals/done") is None and next(jobs.claims(wait=0)).item.text == "corrected"


def test_closing_releases_a_claim_that_nothing_refers_to(node: Node, jobs: odgm.Collection) -> None:
    with odgm.connect(node.endpoint) as worker:
        worker.collection(jobs.name).claim(ttl=600)
    assert next(jobs.claims(wait=0)).attempt == 1


def test_a_loop_goes_on_when_a_renewal_finds_a_new_value(jobs: odgm.Collection) -> None:
    done = []
    for job in jobs.claims(ttl=600, wait=0, renew=False):
        with job:
            if job.item.text == "x":
                jobs.put("job", "corrected")
            job.renew()
            done.append(job.item.text)
    assert done == ["corrected"]
