"""Aspects of SORT, LCS and geospatial searches that the comparison with Redis cannot cover."""

from random import Random

import pytest

from quorate.data.types import geo
from quorate.values.collections import members
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.isolated_sessions import Clients


def test_the_score_ranges_of_a_geo_search_cover_its_whole_area_even_at_the_edges_of_the_map():
    random, inside = Random(1), 0
    for _ in range(300):
        center = geo.Point(random.choice((-180, 179.99, 0, 180)), random.choice((-85.05, -60, 0, 85.05)))
        size = 10 ** random.uniform(0, 8)
        how = geo.Search(center, size, random.choice((None, size / 9, size * 9)))
        ranges = geo._score_ranges_for_box(center, size, how.height or size)
        assert len(ranges) <= 20
        for _ in range(10):
            east, north = [random.gauss(0, size / 50_000) * random.choice((0, 0.1, 1, 10)) for _ in "xy"]
            longitude = (center.longitude + east + 180) % 360 - 180 if east else center.longitude
            score = geo.geohash(
                geo.Point(longitude, max(-geo.LATITUDE_MAX, min(geo.LATITUDE_MAX, center.latitude + north)))
            )
            if geo._hits(how, center, [(score, b"")]):
                inside += 1
                assert any(low <= score < high for low, high in ranges), how
    assert inside > 500


@pytest.mark.sources
def test_a_geo_search_reads_only_the_members_near_its_area(monkeypatch):
    client, rows, bounded = Clients().client(), [], members.bounded
    client.call("GEOADD", "map", *[part for n in range(900) for part in (n % 30, n // 30, n)])
    monkeypatch.setattr(members, "bounded", lambda found: (rows.append(row) or row for row in bounded(found)))
    assert client.call("GEOSEARCH", "map", "FROMLONLAT", 5, 0, "BYRADIUS", 10, "km") == [b"5"]
    assert len(rows) < 20


@pytest.mark.parametrize(
    "line",
    [
        "SORT carts:ids BY stock:*",
        "SORT carts:ids GET *",
        "SORT carts:ids ALPHA GET st*->field",
        "SORT carts:ids ALPHA STORE carts:ok STORE stock:1",
        "GEORADIUS carts:map 0 0 1 km STORE carts:ok STOREDIST stock:1",
        "GEORADIUSBYMEMBER carts:map STORE 1 km STORE stock:1",
    ],
)
def test_sort_patterns_and_targets_need_the_rights_of_their_buckets(line):
    clients = Clients()
    clients.servers[1].logins.renew({"shop": user(write=("carts",))})
    client = clients.client()
    client.call("AUTH", "shop", PASSWORD)
    client.call("SADD", "carts:ids", "stock:1", "ock:1")
    assert "may not" in client.call(*line.replace("GET *", "ALPHA GET *").split())


def test_sort_reads_its_patterns_inside_a_transaction_and_a_script():
    client = Clients(3).client()
    client.together(("RPUSH", "ids", 1, 2, 3), ("MSET", "w1", 5, "w2", 4, "w3", 6))
    queued = (("MULTI",), ("SET", "w3", 0), ("SORT", "ids", "BY", "w*", "STORE", "ids"), ("LPOP", "ids"), ("EXEC",))
    assert client.together(*queued)[-1] == [b"OK", 3, b"3"]
    assert client.call("EVAL", "return redis.call('SORT', 'ids', 'DESC', 'GET', 'w*')", 0) == [b"4", b"5"]


def test_another_client_is_answered_during_a_long_lcs():
    clients = Clients()
    slow, other = clients.client(), clients.client()
    slow.call("MSET", "a", "ab" * 2_000, "b", "b" * 4_000, "long", "x" * 40_000)
    assert "Insufficient memory" in slow.call("LCS", "a", "long")
    slow.transport.written = other.transport.written
    slow.send(("LCS", "a", "b", "LEN"))
    other.send(("PING",))
    assert other.replies() == [b"PONG", 2_000]


@pytest.mark.extended
@pytest.mark.parametrize("center", [(13, 52), (180, 84)])
def test_a_geo_search_with_a_count_computes_few_distances_and_finds_the_nearest_members(center, monkeypatch):
    client, random, measured, hits = Clients().client(), Random(1), [], geo._hits
    places = [
        ((center[0] + random.uniform(179, 181)) % 360 - 180, center[1] + random.uniform(-1, 1)) for _ in range(900)
    ]
    client.call("GEOADD", "map", *[part for n, place in enumerate(places + [center] * 40) for part in (*place, n)])
    monkeypatch.setattr(geo, "_hits", lambda how, at, entries: measured.extend(entries) or hits(how, at, entries))
    for area in ("BYRADIUS 60 km DESC", "BYBOX 20 90 km DESC", "BYBOX 2 300 km ASC", "BYRADIUS 30000 km ASC"):
        search = ("GEOSEARCH", "map", "FROMLONLAT", *center, *area.split())
        everything = client.call(*search)
        for count in (50, 5):
            measured.clear()
            assert client.call(*search, "COUNT", count) == everything[:count]
    assert len(measured) < 200
