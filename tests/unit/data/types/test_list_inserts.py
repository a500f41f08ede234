"""LINSERT writes only the new element, at any position in the list."""

import random
from collections.abc import Callable

import pytest

from quorate.data.types import lists
from quorate.values.elements.elements import LIST
from tests.support.clusters.paged_cluster import client, cluster_of

INSERT_POSITION_BY_PATTERN: dict[str, Callable[[int, random.Random], int]] = {
    "after one pivot": lambda size, rng: 1,
    "before one pivot": lambda size, rng: size - 1,
    "anywhere": lambda size, rng: rng.randrange(1, size),
}


@pytest.mark.parametrize("pattern", INSERT_POSITION_BY_PATTERN)
def test_list_position_keys_stay_short_and_ordered_after_inserts(pattern: str) -> None:
    rng, names = random.Random(1), [LIST + place.to_bytes(8, "big") for place in (255, 256)]
    for _ in range(2_000):
        at = INSERT_POSITION_BY_PATTERN[pattern](len(names), rng)
        names.insert(at, lists.name_between(names[at - 1], names[at]))
    assert names == sorted(set(names))
    assert max(map(len, names)) <= 21


@pytest.mark.sources
@pytest.mark.parametrize("name_bytes_max", [256, 14])
def test_a_list_with_inserts_behaves_like_a_python_list(name_bytes_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lists, "_NAME_BYTES_MAX", name_bytes_max)
    monkeypatch.setattr(lists, "_STEP_MAX", 1)
    rng, redis, model = random.Random(2), client(cluster_of("none", 1), 1), ["a", "b", "c", "d"]
    redis.call("RPUSH", "b:l", *model)
    for number in range(40):
        at, after = rng.randrange(len(model)), rng.random() < 0.5
        assert redis.call("LINSERT", "b:l", "AFTER" if after else "BEFORE", model[at], number) == len(model) + 1
        model.insert(at + after, str(number))
        if number % 4 == 0:
            model = [f"l{number}", *model[1:-1], f"r{number}"]
            model[at] = f"s{number}"
            for words in (["LPOP"], ["RPOP"], ["LPUSH", f"l{number}"], ["RPUSH", f"r{number}"]):
                redis.call(words[0], "b:l", *words[1:])
            redis.call("LSET", "b:l", at, model[at])
    redis.call("COPY", "b:l", "b:copy")
    for key in ("b:l", "b:copy"):
        assert redis.call("LRANGE", key, 0, -1) == [value.encode() for value in model]


@pytest.mark.sources
def test_a_list_insert_rewrites_no_other_elements(monkeypatch: pytest.MonkeyPatch) -> None:
    redis = client(cluster_of("none", 1), 1)
    redis.call("RPUSH", "b:l", *range(30))
    monkeypatch.setattr(lists, "ELEMENTS_MAX", 10)
    assert redis.call("LINSERT", "b:l", "AFTER", 15, "new") == 31
