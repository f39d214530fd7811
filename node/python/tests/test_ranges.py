import itertools
import random

import odgm
import pytest
from nodes import Node

NAMES = ["".join(letters) for length in (1, 2, 3) for letters in itertools.product("!abü", repeat=length)]


@pytest.mark.parametrize("storage", ["disk", "memory"])
def test_a_range_selects_ids_or_the_entries_of_one_object(node: Node, grid: odgm.Grid, name: str, storage: str) -> None:
    things, chance = grid.create_collection(name, partitions=2, storage=storage), random.Random(1)
    names = sorted({"ab", *chance.sample(NAMES, 60)})
    things.put_many({key: 1 for one in names for key in (one, f"ab/{one}")})
    for _ in range(25):
        start, stop = (chance.choice([None, *chance.sample(NAMES, 3)]) for _ in range(2))
        head = chance.choice(["", "", "a"])
        expected = [one for one in names if (start or "") <= one < (stop or "\uffff") and one.startswith(head)]
        assert sorted(item.key for item in things.list(f"{head}$*", start=start, stop=stop, page_size=7)) == expected
        assert [item.entry for item in things.list(f"ab/{head}$*", start=start, stop=stop, page_size=7)] == expected
        assert things.count(f"{head}$*", start=start, stop=stop) == len(expected)
    listed = node.run("list", f"{name}/ab", "--start", names[3], "--stop", names[5])
    assert [item["entry"] for item in listed] == names[3:5]
    with pytest.raises(odgm.InvalidParameter, match="1 to 255 bytes"):
        things.count(start="x" * 256)
