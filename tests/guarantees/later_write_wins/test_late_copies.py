"""While a replica is down, hints hold old copies of a record. Merging one changes neither the value nor its TTL."""

import random

import pytest

from quorate.dynamo.versions.record import decode_record
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.versions.algebra import sync
from tests.support.clusters.stalls import start
from tests.support.protocols.cluster_client import session_of

pytestmark = pytest.mark.cheap_cases

EXPIRED = ["SET b:k 1 PX 50", "wait"]
EDITS = ["APPEND b:k 2", "SETRANGE b:k 0 3", "SET b:k 4 KEEPTTL"]
REMOVALS = ["GETDEL b:k", "DEL b:k", "PEXPIRE b:k -1"]
TTL_CHANGES = ["PERSIST b:k", "EXPIRE b:k 900", "PEXPIRE b:k 50"]
OTHERS = ["INCR b:k", "GETSET b:k 5", "SET b:k 6 NX", "SADD b:k m", "SREM b:k m", "SETBIT b:k 7 1"]


def shown(record, now_ms):
    found = key_epoch_of(record, now_ms)
    return [(one.value, one.expiry_ms) for one in found.siblings], found.elements, found.expiry_ms


def check_late_copies(commands):
    cluster, _ = start("siblings")
    cluster.kill(3)
    client = session_of(cluster, 1)
    copies = []
    for at, command in enumerate(commands):
        if command == "wait":
            cluster.world.run(60)
            continue
        client.pipeline(command)
        cluster.world.run(2)
        latest = decode_record(cluster.bodies(b"k")[0])
        now_ms = cluster.nodes[1].ports.clock.wall_ms()
        for copy in copies:
            assert shown(sync(latest, copy), now_ms) == shown(latest, now_ms), commands[: at + 1]
        copies.append(latest)


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("edit", EDITS)
def test_a_removed_value_passes_no_ttl_to_the_next(edit, removal):
    check_late_copies([*EXPIRED, edit, "EXPIRE b:k 900", removal, edit, "PEXPIRE b:k 50"])


@pytest.mark.parametrize("seed", range(8))
def test_no_earlier_copy_changes_a_key(seed):
    rng = random.Random(seed)
    kinds = [EDITS, EDITS, TTL_CHANGES, TTL_CHANGES, REMOVALS[::2], OTHERS, ["wait"]]
    check_late_copies(EXPIRED + [rng.choice(rng.choice(kinds)) for _ in range(30)])
