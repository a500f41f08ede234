"""A plain overwrite skips the preparation of its draft, which would change nothing."""

import random
from operator import attrgetter

import pytest
from msgspec.structs import replace

from quorate.dynamo.store.new_versions import COUNTER_MAX
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import TIME_MAX
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling
from quorate.values.plain import drafts
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster

KEY = b"\x00\x01\x01bk"


@pytest.mark.sources
def test_an_overwrite_gives_the_same_record_with_and_without_preparation(monkeypatch: pytest.MonkeyPatch) -> None:
    fast, general = (SmallCluster().nodes[1].storage.new_versions for _ in range(2))
    fields = attrgetter("result", "body", "marker", "previous_digest", "replaces_all")
    rng, own = random.Random(0), fast.actor_of(None, 0)[0]
    assert general.actor_of(None, 0)[0] == own
    actors = [make_actor(1, 1), own, make_actor(2, 7), make_actor(3, 7)]
    for _ in range(300):
        clock = {actor: rng.choice([1, 2, 65, COUNTER_MAX + 1]) for actor in rng.sample(actors, rng.randint(1, 4))}
        actor, time = rng.choice(list(clock)), rng.choice([1, fast.time_after(0) + 1000, TIME_MAX])
        general.time_after(0)
        old = Sibling(actor, clock[actor], time, b"old", "", rng.choice([VALUE, TOMBSTONE]), 0, rng.choice([0, 5]))
        found = PreviousRecord(
            Record(dict(sorted(clock.items())), [old]), rng.choice([0, *actors]), rng.getrandbits(64)
        )
        request = PutRequest(
            b"b", b"k", b"new", "text/plain", None, ttl_ms=rng.choice([-1, 0, 9]), operation=rng.choice([0, 6])
        )
        request = replace(request, delete=rng.random() < 0.3)
        settings = (rng.choice([0, 1000]), rng.random() < 0.5)
        with monkeypatch.context() as patches:
            patches.setattr(drafts, "_overwrite_simply", lambda record, draft, now_ms: False)
            expected = general.coordinate(KEY, found, request, *settings)
        assert fields(fast.coordinate(KEY, found, request, *settings)) == fields(expected)
