"""Small clusters whose replicas have diverged, and helpers that run exchanges between them."""

import random
from typing import Any

import msgspec

from quorate.base.keyspace import canonical_name, slot_of_name, storage_key
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.anti_entropy import AntiEntropy
from quorate.dynamo.repair.exchange import ExchangeStats
from quorate.dynamo.repair.messages import ChosenKeys, FillKeys, LeafKeys, LeafKeysReply, TreeRoots, TreeRootsReply
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling, decode_record, encode_record
from quorate.net.messages import PeerMessage
from quorate.net.waits import run
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.versions.algebra import sync
from tests.support.clusters.small_cluster import SmallCluster


def stored_key(cluster: SmallCluster, key: bytes, bucket: bytes = b"b") -> bytes:
    slot = slot_of_name(canonical_name(bucket, key))
    return storage_key(cluster.ring.partition_of_slot(slot), bucket, key)


def record_of(value: bytes, member: int = 1, counter: int = 1) -> Record:
    """Return a record with one sibling, as written by the `counter`-th put that `member` coordinated."""
    actor = make_actor(member, 7)
    return Record({actor: counter}, [Sibling(actor, counter, (1_700_000_000_000 + counter) << 16, value, "", VALUE)])


def plant_record(cluster: SmallCluster, number: int, key: bytes, record: Record, bucket: bytes = b"b") -> None:
    """Store `record` only on node `number`, as if it had been replicated there and the other nodes had missed it."""
    place = stored_key(cluster, key, bucket)
    cluster.nodes[number].storage.records.merge(
        place, encode_record(record), False, False, lambda argument, durable: None, None
    )


def damage_record(cluster: SmallCluster, number: int, key: bytes) -> None:
    """Flip the last bit that node `number` stores under `key`, without its knowledge."""
    cluster.nodes[number].storage.commits.flush()
    data = cluster.engines[number].data
    place = (Space.DATA, stored_key(cluster, key))
    data[place] = data[place][:-1] + bytes([data[place][-1] ^ 1])
    cluster.nodes[number].storage.cache.clear()


def run_exchange(cluster: SmallCluster, node: int, peer: int, bucket: bytes = b"") -> ExchangeStats:
    """Run one exchange to its end, and return its figures."""
    return start_exchange(cluster, node, peer, bucket).finish()


class RunningExchange:
    """An exchange in progress."""

    def __init__(self, cluster: SmallCluster, node: int, peer: int, bucket: bytes) -> None:
        self.cluster = cluster
        self.ended: list[ExchangeStats] = []
        """Receives the exchange's figures when it ends."""
        anti_entropy: AntiEntropy = cluster.nodes[node].upkeep.anti_entropy
        run(
            anti_entropy.exchange_with(anti_entropy.exchange(peer, anti_entropy.note, bucket)),
            self.ended.append,
        )

    def finish(self, limit_ms: float = 60_000) -> ExchangeStats:
        begin_ms = self.cluster.world.now_ms
        while not self.ended:
            self.cluster.world.run(10)
            assert self.cluster.world.now_ms - begin_ms < limit_ms, "an exchange comes to an end"
        return self.ended[0]


def start_exchange(cluster: SmallCluster, node: int, peer: int, bucket: bytes = b"") -> RunningExchange:
    return RunningExchange(cluster, node, peer, bucket)


def stored_bodies(cluster: SmallCluster, number: int) -> dict[bytes, bytes]:
    """Return the body of each record on the disk of node `number`, by storage key. Raises `DamagedRecord`."""
    cluster.nodes[number].storage.commits.flush()
    data = cluster.engines[number].data
    return {key: unpack(key, stored)[2] for (space, key), stored in sorted(data.items()) if space == Space.DATA}


def version_vectors(cluster: SmallCluster, number: int) -> dict[bytes, dict[int, int]]:
    return {key: decode_record(body).clock for key, body in stored_bodies(cluster, number).items()}


def put_raw(cluster: SmallCluster, number: int, key: bytes, body: bytes) -> None:
    """Store arbitrary bytes as a record on node `number`, with a valid checksum, and update its hash tree."""
    place = stored_key(cluster, key)
    digest = digest_of(place, body)
    cluster.engines[number].data[(Space.DATA, place)] = pack(digest, 0, body)
    cluster.nodes[number].storage.trees.update(place, digest)


def sent_messages(cluster: SmallCluster, *kinds: type) -> list[Any]:
    return [message for _, _, message in cluster.sent if isinstance(message, kinds)]


def encoded_size(messages: list[PeerMessage]) -> int:
    from quorate.net.codec import encode_messages

    return sum(len(encode_messages([message])) for message in messages)


KEY_TRANSFER_MESSAGES = (Write, WriteReply, LeafKeys, FillKeys, ChosenKeys, LeafKeysReply)
ROOT_HASH_MESSAGES = (TreeRoots, TreeRootsReply)


def numbered_keys(count: int, prefix: bytes = b"k") -> list[bytes]:
    return [prefix + b"%05d" % index for index in range(count)]


def diverged_replicas(seed: int, count: int = 300, partitions: int = 4) -> SmallCluster:
    """Return two replicas of `count` keys that differ in every possible way."""
    rng = random.Random(seed)
    cluster = SmallCluster(size=2, partitions=partitions)
    for key in numbered_keys(count):
        common, newer, other = record_of(b"old"), record_of(b"new", counter=2), record_of(b"other", member=2)
        tombstone = Record({**newer.clock}, [msgspec.structs.replace(newer.siblings[0], kind=TOMBSTONE, value=b"")])
        one, two = rng.choice(
            [(common, common)] * 6
            + [(common, None), (common, newer), (common, other), (newer, tombstone), (sync(common, other), other)]
        )
        here, there = rng.sample([1, 2], 2)
        plant_record(cluster, here, key, one)
        if two is not None:
            plant_record(cluster, there, key, two)
    cluster.world.run(10)
    cluster.sent.clear()
    return cluster
