"""The shared dictionary, through a real server."""

import math
import subprocess
import sys
from typing import Any, Iterator, List

import pytest
from servers import WITHIN, Server

from z4 import DistributedDict, FixRequest
from z4._calls import INFO
from z4._values import dump, load
from z4.client import DistributedDict as Imported

VALUES: List[Any] = [
    0,
    -1.5,
    2**70,
    True,
    None,
    "grün \ud800",
    b"\x00\xff",
    [1, [b"x", {"a": None}]],
    {"$bytes": "no", "$$": {"$float": 1}, "": []},
    math.inf,
]


@pytest.fixture
def d(server: Server, queue: str) -> Iterator[DistributedDict]:
    """A dictionary that no other test uses."""
    with DistributedDict("127.0.0.1", server.port, queue) as d:
        yield d


def other(d: DistributedDict, server: Server, **options: Any) -> DistributedDict:
    """Returns the same dictionary, as another program sees it."""
    name = d._prefix.decode().split("/")[-2]
    return DistributedDict("127.0.0.1", server.port, name, **options)


def test_two_clients_share_it(d: DistributedDict, server: Server) -> None:
    d["key1"] = 0
    assert repr(other(d, server)) == "{'key1': 0}"


def test_it_behaves_as_a_dictionary(d: DistributedDict) -> None:
    assert (len(d), dict(d), d.get("a"), "a" in d) == (0, {}, None, False)
    d.update({"b": 2, "a": 1}, c=3)
    assert (len(d), list(d), "a" in d, d["a"]) == (3, ["a", "b", "c"], True, 1)
    assert d == {"a": 1, "b": 2, "c": 3}
    assert (next(iter(d.items())), list(d.values())) == (("a", 1), [1, 2, 3])
    del d["a"]
    assert (d.pop("b"), d.pop("b", "none")) == (2, "none")
    assert (d.setdefault("c", 7), d.setdefault("d", 7)) == (3, 7)
    assert d.popitem() == ("c", 3)
    d.clear()
    for missing in (lambda: d["a"], lambda: d.pop("a"), d.popitem, lambda: d.__delitem__("a")):
        with pytest.raises(KeyError):
            missing()


def test_any_key_and_value_comes_back(d: DistributedDict) -> None:
    stored = {key: value for key, value in zip(["", "/", "a/b", "\0", "ü", "\udc80", *"4567"], VALUES)}
    d.update(stored)
    assert d == stored
    assert {key: d[key] for key in stored} == stored


def test_values_are_json_and_what_cannot_be_stored_is_refused() -> None:
    assert dump({"a": [1, "ü", b"\0\1"]}) == '{"a":[1,"ü",{"$bytes":"AAE="}]}'.encode()
    assert [load(dump(value)) for value in VALUES] == VALUES
    for wrong, hint in (((1, 2), "use a list"), ({1: 2}, "use a str"), (object(), "object")):
        with pytest.raises(TypeError, match=hint):
            dump(wrong)


def test_dictionaries_with_similar_names_are_apart(d: DistributedDict, server: Server, queue: str) -> None:
    d["b/c"] = 1
    assert DistributedDict("127.0.0.1", server.port, f"{queue}/b") == {}


def test_a_list_that_is_changed_in_place_is_not_stored(d: DistributedDict, server: Server) -> None:
    d["list"] = [1]
    for each in (d, other(d, server, refresh="on_request")):
        each["list"].append(2)  # type: ignore[union-attr]
        assert each["list"] == [1]


def test_a_value_of_five_megabytes_works(d: DistributedDict) -> None:
    large = "x" * 5_000_000
    d["large"] = large
    assert d["large"] == large
    d.update({str(number): large for number in range(4)})
    assert d.copy() == {"large": large, **{str(number): large for number in range(4)}}


def test_long_dictionaries_are_read_in_pages(d: DistributedDict) -> None:
    stored = {str(number): number for number in range(1000)}
    d.update(stored)
    assert d == stored
    assert sorted(d) == sorted(stored)


def count(d: DistributedDict) -> List[str]:
    """Returns a list to which each request is added from now on."""
    requests: List[str] = []
    send = d._cluster.send

    def counted(step: Any) -> Any:
        if step.method is not INFO:
            requests.append(step.method.path)
        return send(step)

    d._cluster.send = counted  # type: ignore[method-assign]
    return requests


def test_each_way_to_refresh_makes_as_many_requests_as_it_says(d: DistributedDict, server: Server) -> None:
    d.update(a=1, b=2)

    always = other(d, server)
    requests = count(always)
    for _ in range(10):
        assert always["a"] == 1
    assert len(always) == len(always.items()) == 2
    assert len(requests) == 12

    on_request = other(d, server, refresh="on_request")
    requests = count(on_request)
    for _ in range(10):
        assert on_request["a"] == 1
    d["a"] = 3
    assert on_request["a"] == 1
    on_request.refresh()
    assert on_request["a"] == 3
    assert len(requests) == 2

    reads = other(d, server, refresh="reads", every=4)
    requests = count(reads)
    for _ in range(12):
        assert reads["a"] == 3
    assert len(requests) == 3

    timed = other(d, server, refresh="seconds", every=60)
    requests = count(timed)
    for now in (1000.0, 1030.0, 1059.0, 1060.0, 1119.0, 1120.0):
        timed._clock = lambda now=now: now  # type: ignore[misc]
        assert timed["a"] == 3
    assert len(requests) == 3

    # Our own changes are visible at once, without another read.
    for each in (on_request, reads, timed):
        each["c"] = 7
        assert each["c"] == 7


def test_unknown_ways_to_refresh_are_refused() -> None:
    with pytest.raises(FixRequest, match="always, on_request, reads or seconds"):
        DistributedDict(refresh="sometimes")  # type: ignore[arg-type]


def test_it_can_be_imported_from_the_client_module() -> None:
    assert Imported is DistributedDict


FORK_DURING_WRITE = """
import os, signal, sys, threading, z4

d = z4.DistributedDict(sys.argv[1], name="forked", refresh="on_request")
d["a"] = 1
assert d["a"] == 1

# The cluster has stored the value, but the thread has not updated the local copy yet.
stored, call = threading.Event(), d._cluster.call
d._cluster.call = lambda request: (call(request), stored.set(), threading.Event().wait())
threading.Thread(target=d.__setitem__, args=("a", 2), daemon=True).start()
stored.wait()
d._cluster.call = call
if child := os.fork():
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

signal.alarm(60)
os._exit(d["a"] not in (1, 2))
"""


def test_a_child_can_read_if_it_was_forked_during_a_write(server: Server) -> None:
    subprocess.run([sys.executable, "-c", FORK_DURING_WRITE, server.address], timeout=WITHIN, check=True)


FORK_UNDER_GEVENT = """
from gevent import monkey

monkey.patch_all()
import gevent, os, sys, z4

d, ran = z4.DistributedDict(sys.argv[1], name="gevent", refresh="on_request"), []
d._cluster.call = lambda _: gevent.sleep(600)
gevent.spawn(d.__setitem__, "a", 1)
gevent.sleep(0)

gevent.spawn(ran.append, "another greenlet")
if child := os.fork():
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os._exit(len(ran))
"""


def test_a_fork_during_a_write_does_not_run_other_greenlets_in_the_child(server: Server) -> None:
    subprocess.run([sys.executable, "-c", FORK_UNDER_GEVENT, server.address], timeout=WITHIN, check=True)
