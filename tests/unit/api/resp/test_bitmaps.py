"""No acknowledged bit is lost. tests/oracle compares the replies with those of Redis."""

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.net.codec import encode_messages
from tests.support.clusters import paged_cluster
from tests.support.scenarios.isolated_sessions import Clients


def test_concurrent_bitmap_writes_keep_all_bits_and_the_ttl() -> None:
    clients = Clients(3)
    everyone = [clients.client(node) for node in (1, 2, 3) for _ in range(2)]
    everyone[0].together(("SET", "bits", "", "EX", 1000), ("SET", "none", ""))
    for number, client in enumerate(everyone):
        client.send(*[("SETBIT", "bits", 6 * step + number, 1) for step in range(4)])
    assert [client.replies(3_000) for client in everyone] == [[0] * 4] * 6
    assert everyone[0].call("GET", "bits") == b"\xff" * 3 and everyone[0].call("TTL", "bits") > 0
    for number, client in enumerate(everyone):
        client.send(("BITOP", "OR", "bits", "bits", "none"), ("BITFIELD", "bits", "SET", "u1", 24 + number, 1))
    assert [client.replies(3_000)[1] for client in everyone] == [[0]] * 6
    assert everyone[0].call("BITCOUNT", "bits") == 30


def test_changes_of_a_large_bitmap_send_it_only_once_to_each_follower() -> None:
    cluster = paged_cluster.cluster_of("none")
    paged_cluster.client(cluster, 1).call("SETBIT", "b:k", 8 * 1_200_000, 1)
    cluster.world.run(500)
    sent: list[int] = []
    cluster.drops = lambda sender, target, message: sent.append(len(encode_messages(message)))
    assert paged_cluster.client(cluster, 2).multi([("SETBIT", "b:k", bit, 1) for bit in range(7)]) == [0] * 7
    cluster.world.run(500)
    assert sum(sent) < 2.5 * 1_200_000


def test_an_always_writable_bucket_refuses_bitop_into_one_of_its_sources() -> None:
    client = Clients(defaults=BucketProperties(n=1, r=1, w=1)).client()
    client.call("SET", "bits", b"\x0f")
    assert "conflicts=none" in client.call("BITOP", "OR", "bits", "bits", "other")
    assert client.together(("BITOP", "NOT", "other", "bits"), ("BITPOS", "other", 0)) == [1, 4]


def test_the_largest_bitmap_can_be_written() -> None:
    clients = Clients()
    client, bits = clients.client(), 8 * clients.servers[1].value_bytes_max
    assert client.call("SETBIT", "bits", bits, 1).startswith("ERR bit offset is not an integer or out of range")
    assert client.call("SETBIT", "bits", bits - 3, 1) == 0
    assert client.together(("BITCOUNT", "bits", 5, -1, "BIT"), ("BITPOS", "bits", 1, 1)) == [1, bits - 3]
