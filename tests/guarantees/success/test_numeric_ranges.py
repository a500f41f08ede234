"""A range of numbers on an index without a type gives the right keys, or is refused."""

import json

import pytest
from hiredis import ReplyError

from quorate.data.index_checks import misplaced_numbers
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of


def indexed(values, kind, size=1):
    cluster = RedisCluster(size=size)
    client = session_of(cluster, 1)
    client.call("KV.INDEX", "CREATE", "b", "n", "a.n")
    writes = [
        ("HSET", f"b:{one}", "a.n", str(one)) if kind == "hash" else ("SET", f"b:{one}", json.dumps({"a": {"n": one}}))
        for one in values
    ]
    client.pipeline(*writes)
    cluster.world.run(2_000)
    return client


def check(client, bounds, expected):
    reply = client.call("KV.QUERY", "b", "n", *bounds.split())
    if expected is None:
        assert isinstance(reply, ReplyError) and 'type="number"' in str(reply), reply
    else:
        assert reply[1] == [str(one).encode() for one in expected]


@pytest.mark.every_case
@pytest.mark.parametrize("kind", ["json", "hash"])
@pytest.mark.parametrize(
    ("values", "bounds", "expected"),
    [
        ([9, 10, 25, 100], "FROM 5 TO 30", None),
        ([9, 10, 25, 100], "FROM 10 TO 30", None),
        ([2, 9, 18, 101], "FROM 18", None),
        ([-5, -1, 3], "TO -2", None),
        ([1.5, 10.25], "FROM 2 REV", None),
        ([9, 10, 25], "FROM 0 LIMIT 1", None),
        ([9, 10, 25], "FROM 0", [9, 10, 25]),
        ([9, 10, 25], "FROM 0 REV", [25, 10, 9]),
        ([1990, 2001, 2020], "FROM 2000 TO 2010", [2001]),
        ([1990, 2001, 2020], "FROM 2000 LIMIT 1 REV", [2020]),
        ([9, 10, 25], "FROM 10 TO 30", [10, 25]),
        ([9, 10], "EQ 9", [9]),
    ],
)
def test_a_text_index_answers_a_numeric_range_rightly_or_names_the_remedy(kind, values, bounds, expected):
    check(indexed(values, kind), bounds, expected)


def test_digits_that_are_text_are_compared_as_text():
    check(indexed(["9", "10", "100"], "json"), "FROM 1 TO 2", ["10", "100"])
    client = indexed(["009", "010", "025", "100"], "hash")
    check(client, "FROM 005 TO 030", ["009", "010", "025"])
    check(client, "FROM 10 TO 30", None)
    check(client, "FROM 0 TO 1 TEXT", ["009", "010", "025"])


def test_a_range_of_prefixes_in_hashes_needs_no_option():
    client = indexed([10115, 1998877, 20095], "hash")
    check(client, "FROM 1 TO 2", [10115, 1998877])
    check(client, "FROM 1011 TO 1012", [10115])
    check(client, "FROM 1 TO 2 NUMBERS", None)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["json", "hash"])
def test_one_longer_number_in_the_middle_of_a_large_index_counts_until_it_is_deleted(kind):
    client = indexed([*range(1_000, 3_500), 22_000], kind, size=3)
    check(client, "FROM 3498", None)
    check(client, "FROM 3498 TO 3600", [3_498, 3_499])
    client.call("DEL", "b:22000")
    check(client, "FROM 3498", [3_498, 3_499])


def test_the_search_skips_repeated_values_and_reaches_both_ends(monkeypatch):
    monkeypatch.setattr(misplaced_numbers, "LIST_PAGE_KEYS_MAX", 4)
    monkeypatch.setattr(misplaced_numbers, "LISTINGS_MAX", 2)
    check(indexed([*range(100, 140), 99], "hash"), "TO 102", None)
    client = indexed([2_500], "hash")
    client.pipeline(*[("HSET", f"b:{one}-{copy}", "a.n", str(one)) for one in (200, 300) for copy in range(20)])
    check(client, "FROM 400", None)
