"""The records of usual commands are measured without decoding, and with the same result."""

import pytest

from quorate.replica.sizes.meter import DELETED, NEVER, Meter, earliest_expiry_ms
from tests.support.clusters.redis_cluster import RedisCluster

LARGE = " ".join(f"{number:0100}" for number in range(600))
WRITES = ["SET @ v", "INCR @", "HSET @ a 1 b 2", "ZADD @ 1 a", f"SADD @ {LARGE}"]
CONSENSUS_WRITES = ["RPUSH @ a", "XADD @ * a 1"]


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_the_encoded_and_the_decoded_record_have_the_same_measures(conflicts):
    cluster = RedisCluster(f"conflicts={conflicts}", size=1, anti_entropy=False)
    fast = Meter()
    slow = Meter()

    def measure(key, command):
        cluster.call(1, command.replace("@", f"b:{key}"))
        cluster.world.run(50)
        (body,) = cluster.bodies(key.encode())
        fast.read(b"", body)
        slow.read_decoded(b"", body)
        assert (fast.size_bytes, fast.slot_ms()) == (slow.size_bytes, slow.slot_ms()), command[:20]
        assert not fast.has_one_expiry or fast.expiry_ms == earliest_expiry_ms(body), command[:20]
        return Meter().read_encoded(b"", body)

    for number, write in enumerate(WRITES + CONSENSUS_WRITES if conflicts == "none" else WRITES):
        key = f"k{number}"
        assert measure(key, write), write[:20]
        assert fast.expiry_ms == NEVER and fast.size_bytes > len(write)
        assert measure(key, "EXPIRE @ 160"), write[:20]
        assert fast.expiry_ms > DELETED and 0 <= fast.slot_ms() - fast.expiry_ms <= 10_000
        assert measure(key, write), write[:20]
        measure(key, "DEL @")
        assert fast.expiry_ms == DELETED
        measure(key, write)
        assert fast.expiry_ms == NEVER
