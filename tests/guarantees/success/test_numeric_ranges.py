"""A range of numbers on an index without a type gives the right keys, or is refused."""

import json

import pytest
from hiredis import ReplyError

from quorate.data import indexes
from quorate.data.index_checks import misplaced_numbers
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import session_of


def indexed(values, kind, size=1, index_type="TEXT"):
    cluster = RedisCluster(size=size)
    client = session_of(cluster, 1)
    client.call("KV.INDEX", "CREATE", "b", "n", "a.n", index_type)
    writes = [
        ("HSET", f"b:{one}", "a.n", str(one)) if kind == "hash" else ("SET", f"b:{one}", json.dumps({"a": {"n": one}}))
        for one in values
    ]
    client.pipeline(*writes)
    cluster.world.run(2_000)
    return client


def query(client, options):
    """Return the keys of all pages."""
    keys, cursor = [], b""
    while True:
        cursor, page = client.call("KV.QUERY", "b", "n", *options.split(), *(["CURSOR", cursor] if cursor else []))
        keys += [key.decode() for key in page]
        if not cursor:
            return keys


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
    check(indexed(values, kind), bounds + " NUMBERS" * (kind == "hash"), expected)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("values", "kind", "whole", "is_ordered"),
    [
        ([5, 9, 10, 25, 100], "json", [5, 9, 10, 25, 100], False),
        ([1990, 2001, 2020], "json", [1990, 2001, 2020], True),
        (["10", "9"], "json", [10, 9], True),
        ([9, 10], "hash", None, False),
        ([1990, 2001], "hash", [1990, 2001], True),
    ],
)
def test_a_query_without_bounds_orders_numbers_rightly_or_is_refused(values, kind, whole, is_ordered):
    client = indexed(values, kind)
    check(client, "", whole)
    check(client, "LIMIT 1", values[:1] if is_ordered else None)
    check(client, "LIMIT 1 REV", values[-1:] if is_ordered else None)
    check(client, "TEXT", sorted(values, key=str))
    assert client.call("KV.QUERY", "b", "n", "TEXT", "WARN")[2] == b""


@pytest.mark.every_case
@pytest.mark.parametrize("kind", ["json", "hash"])
def test_a_number_index_finds_a_string_that_spells_a_number(kind):
    values = ['"12.5"', "12.50", '"x"', '"30"'] if kind == "hash" else ["12.5", "12.50", "x", "30"]
    check(indexed(values, kind, index_type="NUMBER"), "FROM 10 TO 20", values[:2])


def test_digits_are_compared_as_text_if_they_are_strings_or_the_query_says_so():
    check(indexed(["9", "10", "100"], "json"), "FROM 1 TO 2", ["10", "100"])
    check(indexed([9, 10, 100], "json"), "FROM 1 TO 2 TEXT", [10, 100])
    client = indexed(["009", "010", "10115", "1998877", "2", "20095"], "hash")
    check(client, "FROM 005 TO 030", ["009", "010"])
    check(client, "FROM 10 TO 30", None)
    check(client, "FROM 10 TO 30 TEXT", [10115, 1998877, 2, 20095])
    check(client, "FROM 19 TEXT", [1998877, 2, 20095])
    check(client, "FROM 1 TO 2 NUMBERS", None)


@pytest.mark.every_case
@pytest.mark.parametrize("kind", ["json", "hash"])
def test_a_range_that_is_empty_as_text_means_numbers(kind):
    client = indexed([9, 10, 25, 100], kind)
    check(client, "FROM 5 TO 30", None)
    check(client, "FROM 5 TO 30 TEXT", None)


@pytest.mark.every_case
@pytest.mark.parametrize("paging", ["", "LIMIT 1", "LIMIT 1 REV"])
def test_a_number_is_found_under_its_other_spellings(paging):
    client = indexed([25, 25.0, 25.01, 250, 1e22], "json")
    others = [("SET", "b:padded", '{"a": {"n": 25.00}}'), ("SET", "b:text", '{"a": {"n": "25.0"}}')]
    client.pipeline(*others, ("HSET", "b:hash", "a.n", "25.0"))
    assert sorted(query(client, f"EQ 25 {paging}")) == ["25", "25.0", "padded"]
    assert sorted(query(client, f"EQ 25 NUMBERS {paging}")) == ["25", "25.0", "hash", "padded"]
    assert sorted(query(client, f"EQ 25.0 {paging}")) == ["25", "25.0", "hash", "padded", "text"]
    assert query(client, f"EQ 25 TEXT {paging}") == ["25"]
    assert query(client, f"EQ {10**22} {paging}") == ["1e+22"]
    assert query(client, f"EQ 1e-999999999 {paging}") == []


@pytest.mark.every_case
@pytest.mark.parametrize("paging", ["", "LIMIT 1", "LIMIT 1 REV"])
def test_text_that_a_map_has_quoted_is_found_without_its_quotes(paging):
    client = indexed(["01067", '"10115"', '"20095"', '"true"', "1 Main St"], "hash")
    client.call("SET", "b:json", json.dumps({"a": {"n": '"10115"'}}))
    for options, expected in {
        "EQ 10115 TEXT": ['"10115"'],
        "EQ true": ['"true"'],
        'EQ "10115"': ['"10115"', "json"],
        "FROM 0 TO 2 TEXT": ['"10115"', "01067", "1 Main St"],
        "FROM 10115 TO 20095": ['"10115"'],
        "FROM 10116": ['"20095"'],
        "TO 1 TEXT": ['"true"', "01067", "json"],
    }.items():
        assert sorted(query(client, f"{options} {paging}")) == expected, options
    assert query(client, "FROM 0 TO 2 TEXT") == ["01067", "1 Main St", '"10115"']


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["json", "hash"])
def test_one_longer_number_in_the_middle_of_a_large_index_counts_until_it_is_deleted(kind):
    client = indexed([*range(1_000, 3_500), 22_000], kind, size=3)
    check(client, "FROM 3498 NUMBERS", None)
    check(client, "FROM 3498 TO 3600 NUMBERS", [3_498, 3_499])
    client.call("DEL", "b:22000")
    check(client, "FROM 3498 NUMBERS", [3_498, 3_499])


def test_the_search_skips_repeated_values_and_refuses_what_it_cannot_prove(monkeypatch):
    monkeypatch.setattr(misplaced_numbers, "LIST_PAGE_KEYS_MAX", 4)
    monkeypatch.setattr(indexes, "LISTINGS_MAX", 3)
    client = indexed(range(100, 140), "json")
    check(client, "FROM 138", None)
    check(client, "FROM 138 TO 200", [138, 139])
    check(indexed([str(one) for one in range(100, 140)], "json"), "FROM 200", [])
    client = indexed([200], "hash")
    client.pipeline(*[("HSET", f"b:{one}-{copy}", "a.n", str(one)) for one in (200, 300) for copy in range(20)])
    check(client, "FROM 400 NUMBERS", [])
