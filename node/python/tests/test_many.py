import subprocess
import threading

import odgm
import pytest
from nodes import PROGRAM, Node, Proxy


def test_many_keys_are_written_and_read_like_single_ones(things: odgm.Collection) -> None:
    values = {f"k{number}": {"n": number} for number in range(2500)}
    others = {"text": "héllo", "empty": b"", "large": bytes(3 << 20), "k1/entry": b"\x00"}
    written = things.put_many({**values, **others}, ttl=3600)
    assert list(written) == [*values, *others]

    found = things.get_many([*written, "absent"])
    assert list(found) == list(written)
    assert {key: found[key].json() for key in values} == values
    for key in ["k7", *others]:
        assert found[key] == things.get(key)
        assert (found[key].revision, found[key].expires) == (written[key].revision, written[key].expires)
    assert things.put_many({}) == {} and things.get_many([]) == {}


def test_an_invalid_key_or_value_writes_nothing(things: odgm.Collection) -> None:
    valid = {f"k{number}": "" for number in range(2000)}
    with pytest.raises(odgm.InvalidKey):
        things.put_many({**valid, "a*": ""})
    with pytest.raises(TypeError):
        things.put_many({**valid, "a": object()})  # type: ignore[dict-item]
    with pytest.raises(TypeError):
        things.get_many("alice")
    assert things.count() == 0


def test_a_refusal_names_its_key(things: odgm.Collection) -> None:
    with pytest.raises(odgm.TooLarge, match="'huge'"):
        things.put_many({"small": "", "huge": bytes(9 << 20)})


def test_each_key_is_written_once_when_the_connection_is_cut(
    things: odgm.Collection, remote: odgm.Grid, proxy: Proxy
) -> None:
    keys = [f"k{number}" for number in range(20_000)]
    writing = threading.Thread(target=remote.collection(things.name).put_many, args=(dict.fromkeys(keys, "v"),))
    with things.watch("k5") as watch:
        writing.start()
        next(watch)
    with proxy.cut():
        pass
    writing.join()
    found = things.get_many(keys)
    assert len(found) == len(keys) and {item.version for item in found.values()} == {1}


def test_many_keys_follow_a_repartition(node: Node, things: odgm.Collection) -> None:
    keys = [f"k{number}" for number in range(50)]
    things.put_many(dict.fromkeys(keys, "before"))
    subprocess.run([PROGRAM, "--connect", node.endpoint, "collection", "repartition", things.name, "2"], check=True)
    things.put_many(dict.fromkeys(keys, "after"))
    assert {(item.text, item.version) for item in things.get_many(keys).values()} == {("after", 2)}
