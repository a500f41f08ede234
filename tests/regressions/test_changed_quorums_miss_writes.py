"""While `n`, `r` or `w` of a bucket changed, reads missed acknowledged writes.

One coordinator wrote with the old w, another read with the old r, and a write from before
was on fewer replicas than the new r can miss. Here some members hear of the change late, from every stage on, while all
of them read and write with what the bucket says by their version.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.causality.version_vectors import descends, end_of_block
from quorate.core.store import Admin, Failure, GetRequest, GetResult, PutRequest, PutResult
from tests.regressions.held_messages import HoldingCluster

KEYS = [b"k%d" % index for index in range(24)]
TIMEOUT_MS = 50_000
CHANGES = [
    ("3 1 3", "3 2 2"),
    ("3 3 1", "3 2 2"),
    ("3 1 1", "3 2 2"),
    ("3 2 2", "3 1 3"),
    ("3 2 2", "3 3 1"),
    ("1 1 1", "3 2 2"),
    ("3 2 2", "1 1 1"),
    ("3 2 2", "2 1 2"),
    ("5 3 3", "2 2 1"),
]
"""n, r and w before and after."""


def properties(text: str) -> dict[str, str]:
    return dict(zip(("n", "r", "w"), text.split(), strict=True))


def set_bucket(cluster: HoldingCluster, text: str) -> None:
    done = cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", properties(text), reply))
    assert isinstance(done, Admin), done


def put_all(cluster: HoldingCluster, node: int, prefix: bytes) -> dict[bytes, Any]:
    answers: dict[bytes, Any] = {}
    for key in KEYS:
        request = PutRequest(b"b", key, prefix + key, timeout_ms=TIMEOUT_MS)
        cluster.nodes[node].put(request, lambda answer, key=key: answers.update({key: answer}))  # type: ignore[misc]
    cluster.world.run(60)
    return answers


def check_read(cluster: HoldingCluster, node: int, written: dict[bytes, Any], prefix: bytes) -> int:
    """How many reads were answered. None may miss a write that was acknowledged: it is shown, or known as replaced."""
    answers: dict[bytes, Any] = {}
    keys = [key for key, answer in written.items() if isinstance(answer, PutResult)]
    for key in keys:
        request = GetRequest(b"b", key, timeout_ms=TIMEOUT_MS)
        cluster.nodes[node].get(request, lambda answer, key=key: answers.update({key: answer}))  # type: ignore[misc]
    cluster.world.run(60)
    for key, answer in answers.items():
        assert isinstance(answer, GetResult), (key, answer)
        knows = {actor: end_of_block(counter) for actor, counter in answer.context.clock.items()}
        known = descends(knows, written[key].context.clock)
        assert known, f"{node} missed {prefix!r} of {key!r}: {answer}"
    return len(answers)


@pytest.mark.parametrize(("before", "after"), CHANGES)
@pytest.mark.parametrize("deaf", [(2,), *(pytest.param(deaf, marks=pytest.mark.slow) for deaf in ((), (4,), (3, 5)))])
def test_no_read_misses_a_write_whatever_version_its_coordinator_goes_by(
    before: str, after: str, deaf: tuple[int, ...]
) -> None:
    cluster = HoldingCluster(5)
    set_bucket(cluster, before)
    promised = sum(int(number) for number in before.split()[1:]) > int(before.split(maxsplit=1)[0])
    written, prefix = put_all(cluster, 3, b"0-"), b"0-"
    assert all(isinstance(answer, PutResult) for answer in written.values())
    cluster.in_haste = False
    cluster.deaf = deaf
    results: list[Admin | Failure] = []
    cluster.nodes[1].set_bucket(b"b", properties(after), results.append)
    behind = deaf[0] if deaf else 2
    answered, turns = 0, 0
    while not (results and cluster.steady()):
        if turns == 12:
            cluster.deaf = ()  # From now on everybody hears of it.
        turns += 1
        assert turns < 200, "the change comes to its end"
        for writer, reader in ((1, behind), (behind, 1)):
            if promised or cluster.stage(1) is not None:
                prefix = b"%03d-%d-" % (turns, writer)
                answered += check_read(cluster, reader, put_all(cluster, writer, prefix), prefix) if promised else 0
        cluster.world.run(200)
    assert answered or not promised
    for number in cluster.running():
        if promised:
            assert check_read(cluster, number, put_all(cluster, 1, b"9-"), b"9-") == len(KEYS)
        assert check_read(cluster, number, written, b"0-") == len(KEYS), "what was there before is still there"
