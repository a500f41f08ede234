"""A slow command's entry shows where its time went, and whom it waited for."""

from typing import Any, NamedTuple

import pytest
from redis._parsers.helpers import parse_slowlog_get

from quorate.api.resp.scripting.script_thread import ScriptThread
from quorate.dynamo.requests import GetRequest
from tests.support.clusters.slow_syncs import slow_down_disks
from tests.support.clusters.stalls import pause, start
from tests.support.protocols.cluster_client import ClusterClient

KINDS = ["none", "siblings"]
SCRIPT = "return redis.call('INCR', KEYS[1])"
WRITES = {
    "put": [("SET", "b:k", "v")],
    "change": [("HSET", "b:k", "f", "v")],
    "transaction": ["MULTI", "INCR b:k", "INCR b:k", "EXEC"],
    "script": [("EVAL", SCRIPT, 1, "b:k")],
}
SLOW_MS = 60


class Entry(NamedTuple):
    duration_ms: float
    largest: str
    waited_for: str | None


class Scene:
    """A cluster in which `first` coordinates or leads the key b:k, `second` and `third` are its other replicas, and
    `outsider` is none."""

    def __init__(self, conflicts: str, size: int = 3) -> None:
        self.cluster, servers = start(conflicts, size)
        self.servers = dict(zip(self.cluster.nodes, servers, strict=True))
        replicas, fallbacks = self.cluster.preference_list(b"k")
        self.first, self.second, self.third = [*replicas, 0, 0][:3]
        self.outsider = fallbacks[0] if fallbacks else 0
        self.client(self.first).call("KV.BUCKET", "b", "durability=fsync")
        self.client(self.first).call("DEL", "b:k")
        self.cluster.world.run(1_000)

    def client(self, node: int) -> ClusterClient:
        return ClusterClient(self.cluster, self.servers[node])

    def run(self, node: int, *commands: Any) -> Entry:
        replies = self.client(node).pipeline(*commands)
        assert not isinstance(replies[-1], Exception)
        return self.last_entry(node)

    def last_entry(self, node: int, share: float = 0.8) -> Entry:
        [entry] = self.client(node).call("SLOWLOG", "GET", 1, "WITHPARTS")
        parts = dict(zip(map(bytes.decode, entry[6][::2]), entry[6][1::2], strict=True))
        waited_for = parts.pop("waited-for")
        assert sum(parts.values()) == entry[2] and min(parts.values()) >= 0
        largest = max(parts, key=parts.__getitem__)
        assert parts[largest] >= share * entry[2], parts
        return Entry(entry[2] / 1000, largest, waited_for and waited_for.decode())

    def keep_busy(self, node: int, other_key: bytes) -> None:
        """Begin a get every few milliseconds, whose waits must not be taken for a command's."""
        self.cluster.nodes[node].get(GetRequest(b"b", other_key), lambda _: None)
        self.cluster.world.at(3, lambda: self.keep_busy(node, other_key))


@pytest.mark.sample(4)
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("place", ["first", "second"])
def test_a_wait_for_the_own_disk_counts_as_disk_even_if_all_disks_are_slow(place, conflicts, write) -> None:
    scene = Scene(conflicts)
    slow_down_disks(scene.cluster, scene.cluster.nodes, SLOW_MS)
    entry = scene.run(getattr(scene, place), *WRITES[write])
    assert entry.largest == "disk" and entry.duration_ms >= SLOW_MS


@pytest.mark.sample(2)
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("conflicts", "size"), [("none", 1), ("siblings", 3)])
def test_a_slow_own_disk_that_a_write_needs_counts_as_disk(conflicts, size, write) -> None:
    scene = Scene(conflicts, size)
    if conflicts == "siblings":
        scene.client(1).call("KV.BUCKET", "b", "w=3")
    slow_down_disks(scene.cluster, [scene.first], SLOW_MS)
    assert scene.run(scene.first, *WRITES[write]).largest == "disk"


@pytest.mark.sample(4)
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("conflicts", KINDS)
def test_slow_disks_of_other_hosts_count_as_hosts(conflicts, write) -> None:
    scene = Scene(conflicts)
    slow_down_disks(scene.cluster, [scene.second, scene.third], SLOW_MS)
    scene.keep_busy(scene.first, b"other")
    entry = scene.run(scene.first, *WRITES[write])
    assert entry.largest == "hosts" and entry.waited_for in (f"n{scene.second}", f"n{scene.third}")


@pytest.mark.sample(4)
@pytest.mark.parametrize("commands", [*WRITES.values(), ["GET b:k"]], ids=[*WRITES, "get"])
@pytest.mark.parametrize("conflicts", KINDS)
def test_a_forwarded_request_names_its_far_target(conflicts, commands) -> None:
    scene = Scene(conflicts, 4)
    scene.cluster.delay_ms[scene.outsider] = SLOW_MS / 2
    entry = scene.run(scene.outsider, *commands)
    assert entry.largest == "hosts" and entry.waited_for in (f"n{scene.first}", f"n{scene.second}", f"n{scene.third}")


@pytest.mark.sample(4)
@pytest.mark.parametrize("commands", [*WRITES.values(), ["GET b:k"]], ids=[*WRITES, "get"])
@pytest.mark.parametrize("pause_ms", [SLOW_MS, 3_000])
def test_a_paused_leader_is_named_even_if_another_node_answers_in_the_end(pause_ms, commands) -> None:
    scene = Scene("none")
    scene.client(scene.first).pipeline(*commands)
    scene.cluster.talking.remove(scene.first)
    pause(scene.cluster, [scene.first], pause_ms)
    scene.keep_busy(scene.second, b"other")
    assert scene.run(scene.second, *commands)[1:] == ("hosts", f"n{scene.first}")


@pytest.mark.parametrize("readers", [1, 8], ids=["alone", "batched"])
def test_a_hedged_get_names_the_paused_replica_and_not_the_one_that_has_answered(readers) -> None:
    scene = Scene("siblings")
    pause(scene.cluster, [scene.second], 5_000)
    client = scene.client(scene.first)
    for _ in range(4):  # Gets take turns among the replicas.
        client.pipeline(*[f"STRLEN b:{number}" for number in range(readers)])
    assert scene.last_entry(scene.first)[1:] == ("hosts", f"n{scene.second}")


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_read_of_an_uncached_key_counts_as_disk(conflicts) -> None:
    scene = Scene(conflicts)
    scene.cluster.engines[scene.first].reads.set_latency(SLOW_MS)
    assert scene.run(scene.first, "GET b:cold").largest == "disk"


def test_batched_puts_name_the_disk() -> None:
    scene = Scene("siblings")
    slow_down_disks(scene.cluster, scene.cluster.nodes, SLOW_MS)
    assert scene.run(scene.first, *[f"SET b:{number} v" for number in range(8)]).largest == "disk"


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_pause_of_the_own_node_is_not_blamed_on_its_peers(conflicts) -> None:
    scene = Scene(conflicts)
    client = scene.client(scene.second)
    client.send("SET b:k v")
    scene.cluster.world.run(0.5)
    pause(scene.cluster, [scene.second], 200)
    client.reply()
    assert scene.last_entry(scene.second).largest == "queue"


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", KINDS)
def test_the_wait_for_a_busy_node_counts_as_queue(conflicts) -> None:
    scene = Scene(conflicts)
    slow_down_disks(scene.cluster, scene.cluster.nodes, SLOW_MS)
    writers = [scene.client(scene.first) for _ in range(300)]
    for number, writer in enumerate(writers):
        writer.send(f"SADD b:{number} v")
    for writer in writers:
        writer.reply()
    assert scene.last_entry(scene.first, share=0.3).largest == "queue"


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", KINDS)
def test_a_slow_script_is_its_own_work_although_other_requests_wait_meanwhile(conflicts, monkeypatch) -> None:
    scene = Scene(conflicts)
    resume = ScriptThread.resume

    def resume_for_5_ms(thread, reply):
        scene.cluster.world.loop.now_us += 5_000
        return resume(thread, reply)

    monkeypatch.setattr(ScriptThread, "resume", resume_for_5_ms)
    scene.keep_busy(scene.first, b"other")
    loop = "for i = 1, 30000000 do end "
    scene.client(scene.first).call("EVAL", loop + SCRIPT, 1, "b:k")
    assert scene.last_entry(scene.first, share=0.6).largest == "work"


def test_waits_that_the_client_has_asked_for_are_not_slow() -> None:
    scene = Scene("none", 1)
    client = scene.client(1)
    assert not isinstance(client.call("KV.FEED", "ON", "b"), Exception)
    cursor = client.call("KV.CHANGES", "b", "CURSOR", "now")[0]
    client.call("SLOWLOG", "RESET")
    began_ms = scene.cluster.world.now_ms
    client.pipeline(("KV.CHANGES", "b", "CURSOR", cursor, "WAIT", 300), "LPOP b:l")
    client.pipeline("BLPOP b:l 0.3", "LPOP b:l")
    client.pipeline("XREAD BLOCK 300 STREAMS b:s $", "SET b:k v", "WAIT 5 300", "GET b:k")
    client.send(("KV.CHANGES", "b", "CURSOR", client.call("KV.CHANGES", "b", "CURSOR", "now")[0], "WAIT", 900))
    scene.cluster.world.run(300)
    scene.client(1).call("SET", "b:k", "w")
    assert client.reply()[1]
    assert scene.cluster.world.now_ms - began_ms >= 1_500
    assert client.call("SLOWLOG", "GET") == []


def test_only_withparts_adds_a_field_and_redis_py_reads_both_forms() -> None:
    scene = Scene("none", 1)
    slow_down_disks(scene.cluster, [1], SLOW_MS)
    client = scene.client(1)
    client.pipeline("CLIENT SETNAME shop", "SET b:k v")
    plain, with_parts = client.pipeline("SLOWLOG GET", "SLOWLOG GET WITHPARTS")
    assert (len(plain[0]), len(with_parts[0])) == (6, 7)
    assert parse_slowlog_get(plain) == parse_slowlog_get(with_parts)
    assert parse_slowlog_get(plain)[0]["client_name"] == b"shop"
    for wrong in ("SLOWLOG LEN WITHPARTS", "SLOWLOG GET 1 2", "SLOWLOG GET WITHPARTS 1"):
        assert isinstance(client.pipeline(wrong)[0], Exception)
