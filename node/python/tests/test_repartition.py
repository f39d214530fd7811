import odgm
from nodes import until


def repartition(grid: odgm.Grid, name: str, partitions: int) -> None:
    path = f"collections/{name}"
    grid.admin(path, "repartition", to=partitions)
    until(lambda: "repartition" not in grid.admin(path))


def test_keys_lists_caches_and_locks_follow_a_repartition(
    grid: odgm.Grid, name: str
) -> None:
    things = grid.create_collection(name, partitions=5, indexes={"n": "/n"})
    keys = [f"k{number}" for number in range(40)]
    for number, key in enumerate(keys):
        things.put(key, {"n": number})
    in_turn = things.list("k$*", page_size=3)
    ordered = things.list("k$*", page_size=3, index="n")
    first = [next(in_turn).key for _ in range(11)]
    lowest = [next(ordered).key for _ in range(11)]
    with things.cache("k$*") as cache, things.lock("dock", ttl=30) as lock:
        for partitions in (8, 2):
            repartition(grid, name, partitions)
        assert sorted(first + [item.key for item in in_turn]) == sorted(keys)
        assert lowest + [item.key for item in ordered] == keys
        things.delete("k7")
        until(lambda: sorted(cache) == sorted(set(keys) - {"k7"}))
        assert things.get("k39") is not None
    with things.lock("dock", ttl=30, wait=0) as later:
        assert later.token > lock.token
