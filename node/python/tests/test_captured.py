import odgm
import pytest
from nodes import until


@pytest.mark.parametrize("chunks", [None, 1, 2])
def test_captured_keys_are_read_by_their_own_names(grid: odgm.Grid, name: str, chunks: int | None) -> None:
    prefixes = name, f"other/{name}"
    fleet = grid.create_collection(name, capture=[{"keys": f"{it}/**", "object_chunks": chunks} for it in prefixes])
    names = {prefix + path for prefix in prefixes for path in ("/a", "/a/b", "/a/b/c/d", "/a%2Fb/ü@1", "/ab/b")}

    def are_stored() -> bool:
        for key in names:
            grid.session.put(key, key)
        return fleet.count("**") == len(names)

    until(are_stored)
    assert {key: item.text for key, item in fleet.captured()} == {key: key for key in names}
    assert sorted(key for key, _ in fleet.captured(f"{name}/*/b")) == [f"{name}/a/b", f"{name}/ab/b"]
    for key in names:
        item = fleet.get(key)
        assert item is not None and item.key == fleet.stored_key(key)
        assert item.text == fleet.captured_key(item.key) == key
        fleet.delete(key)
    assert fleet.count("**") == 0
    with pytest.raises(odgm.InvalidKey):
        grid.collection("default").get("a/b/c")
