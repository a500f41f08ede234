"""Rewrites a test cluster's stores to a feature level below 10, where each key had its own Paxos, and migrates them."""

from contextlib import contextmanager

import msgspec
from msgspec.structs import replace

from quorate.base.feature_level import FEATURE_LEVEL_MIN, MIGRATING_LEVEL
from quorate.base.ports import Space
from quorate.compat.rings import migrate_ledger, migrated_ring
from quorate.dynamo.versions.actor import make_actor
from quorate.metadata.contents import decode_ring_value, encode_metadata
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState
from quorate.node.consistent.groups.key_writes import is_group_ballot
from quorate.replica.consensus.tail_store import PREFIX as TAILS_PREFIX
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.consensus.records import decode_consensus_record, encode_consensus_record

LEDGER_ROW = (Space.META, LEDGER_KEY)


def ring_at_level(value, level):
    """The ring `value` as a cluster of this level would have it."""
    metadata = replace(decode_ring_value(value), raised_level=msgspec.UNSET if level == 1 else level)
    past = [] if level == MIGRATING_LEVEL else [digest ^ 1 for digest in metadata.past]
    return encode_metadata(replace(metadata, past=past), value.forced)


def ledger_of(cluster, number):
    return msgspec.msgpack.decode(strip_checksum(cluster.engines[number].data[LEDGER_ROW]), type=LedgerState)


def store_ledger(cluster, number, state):
    cluster.engines[number].data[LEDGER_ROW] = add_checksum(msgspec.msgpack.encode(state))


def stop_all(cluster):
    for number in cluster.running():
        cluster.kill(number)
    cluster.world.run(100)  # Messages on their way are lost.


def stop_at(cluster, level):
    """Stop all members, and rewrite their stores to the format of feature level `level`."""
    cluster.apply_tails()
    stop_all(cluster)
    for number in cluster.nodes:
        state = ledger_of(cluster, number)
        accepted = state.accepted and replace(state.accepted, value=ring_at_level(state.accepted.value, level))
        store_ledger(cluster, number, replace(state, ring=ring_at_level(state.ring, level), accepted=accepted))
        data = cluster.engines[number].data
        for space, key in list(data):
            if space == Space.META and key.startswith(TAILS_PREFIX):
                del data[space, key]
            elif space == Space.DATA:
                data[space, key] = with_per_key_ballot(key, data[space, key])
    cluster.founding = migrated_ring(ring_at_level(cluster.founding, level))


def with_per_key_ballot(key, stored):
    """Return `stored` with a ballot in the old per-key Paxos format: the proposer is an actor id, and the round is
    higher than the first rounds of a replica group."""
    old = decode_consensus_record(unpack(key, stored)[2])
    if not is_group_ballot(old.ballot):
        return stored
    ballot = replace(old.ballot, round=old.ballot.round + 50, proposer=make_actor(old.ballot.proposer, 1))
    body = encode_consensus_record(old, ballot, old.operations, old.refused, old.senders, old.pending, old.trace)
    return pack(digest_of(key, body), 0, body)


def boot_migrated(cluster, *numbers):
    for number in numbers:
        migrate_ledger(cluster.engines[number])
    cluster.come_back(*numbers)


def migrate_members(cluster, *numbers):
    """Start these members, or all, and wait for the end of the migration."""
    boot_migrated(cluster, *(numbers or cluster.nodes))
    cluster.run_until(lambda: all(cluster.nodes[one].level() >= FEATURE_LEVEL_MIN for one in cluster.running()))


@contextmanager
def undecided_at(cluster, holder):
    """After the `with` block, stop the cluster at level 9, and leave the block's writes accepted only by `holder`."""
    cluster.apply_tails()
    before = {number: dict(engine.data) for number, engine in cluster.engines.items() if number != holder}
    yield
    stop_at(cluster, MIGRATING_LEVEL)
    for number, old in before.items():
        data = cluster.engines[number].data
        for place in [place for place in data if place[0] == Space.DATA]:
            del data[place]
            if place in old:
                data[place] = with_per_key_ballot(place[1], old[place])
