"""Finds the intents and commit records of unfinished transactions in a simulated cluster."""

from typing import Final

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import split_storage_key
from quorate.base.ports import Space
from quorate.node.node import Node
from quorate.storage.envelope import unpack
from quorate.values.consensus.records import pending_in
from quorate.values.intent_types import Pending
from quorate_testing.sim.cluster.cluster import Cluster

BEFORE_COMMIT: Final = "before the commit"
AFTER_COMMIT: Final = "after the commit"


def unfinished_transactions(cluster: Cluster) -> list[tuple[int, bytes, Pending]]:
    """Return (member, storage key, intent and commit records) for each key with an unfinished transaction."""
    found = []
    for number in cluster.present_machines():
        for key, stored in cluster.machines[number].disk.values[Space.DATA].items():
            try:
                pending = pending_in(unpack(key, stored)[2])
            except DamagedRecord:
                continue
            if pending is not None:
                found.append((number, key, pending))
    return found


def keys_held_by(cluster: Cluster, coordinator: int) -> list[str]:
    """Return the keys that hold an intent from a transaction of `coordinator`, as `bucket:key`."""
    held = [
        key for key, one in _unfinished_on_all_nodes(cluster) if one.intent and one.intent.coordinator == coordinator
    ]
    return [b":".join(split_storage_key(key)[1:]).decode() for key in held]


def members_with_needed_commit_records(cluster: Cluster) -> list[int]:
    """Return the members that hold the commit record of a transaction whose intents are still unresolved."""
    intents = {
        one.intent.transaction for _, one in _unfinished_on_all_nodes(cluster) if one.intent and one.intent.write
    }
    return [
        number
        for number, machine in cluster.machines.items()
        if machine.node is not None
        and any(
            mark.transaction in intents for _, one in _unfinished_on_node(machine.node) for mark in one.commit_records
        )
    ]


def _unfinished_on_all_nodes(cluster: Cluster) -> list[tuple[bytes, Pending]]:
    nodes = [machine.node for machine in cluster.machines.values() if machine.node is not None]
    return [item for node in nodes for item in _unfinished_on_node(node)]


def _unfinished_on_node(node: Node) -> list[tuple[bytes, Pending]]:
    """Return one member's unfinished transactions. Most intents are resolved before a checkpoint, so they appear
    only in a group's log.
    """
    latest: dict[bytes, Pending | None] = dict(node.storage.consensus_records.open)
    for tail in node.storage.tails.busy:
        latest.update({key: pending_in(body) for key, body in tail.recent.items()})
    return [(key, pending) for key, pending in latest.items() if pending is not None]


def describe_progress(cluster: Cluster, coordinator: int) -> str:
    """Describe how far the transactions of `coordinator` have got.

    Commit records do not name their coordinator, so if the coordinator has no intents, any commit record is assumed to
    be its own.
    """
    pending = [one for _, one in _unfinished_on_all_nodes(cluster)]
    commit_records = {mark.transaction for one in pending for mark in one.commit_records}
    intents = {one.intent.transaction for one in pending if one.intent and one.intent.coordinator == coordinator}
    if intents:
        return AFTER_COMMIT if intents & commit_records else BEFORE_COMMIT
    return "with only marks left" if commit_records else "with nothing stored"
