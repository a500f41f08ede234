"""Heals a cluster after the faults: starts all nodes, and waits for hints, readiness and convergence.

It uses only what an operator could: the nodes' status, `/readyz`, and `KV.REPAIR`, which `quorate repair` runs. Every
wait has a timeout, whose error says what is still missing.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Any, Final

from quorate.base.errors import QuorateError
from quorate.cli.connections.missing_node import why_not_ready
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.cluster import RealCluster, RealNode, TrialError

HINTS_LIMIT_S: Final = 120.0
READY_LIMIT_S: Final = 60.0
REPAIR_LIMIT_S: Final = 180.0
REPAIR_ROUNDS_MAX: Final = 5
STATUS_INTERVAL_S: Final = 0.2
RUNNING_REPAIR_STATES: Final = ("verifying", "comparing")
RECONNECT_LIMIT_S: Final = 30.0


async def heal(cluster: RealCluster, say: Callable[[str], None]) -> None:
    """Wait until the cluster has fully recovered. Raises `TrialError` if it does not."""
    say("starting what is down")
    await cluster.start_all()
    say("waiting for hints to be delivered")
    await _poll_until(lambda: _undelivered_hints(cluster), HINTS_LIMIT_S, "hints are left")
    # A node that has rebooted does not vote for some seconds, during which `conflicts=none` keys may be unreadable.
    await _poll_until(lambda: _unready_nodes(cluster), READY_LIMIT_S, "nodes are not ready")
    say("comparing all replicas")
    for _ in range(REPAIR_ROUNDS_MAX):
        moved = [await repair(node, cluster.password) for node in cluster.nodes.values()]
        if sum(moved) == 0:
            return
    raise TrialError(f"replicas still differ after {REPAIR_ROUNDS_MAX} repairs; the last one moved {moved} records")


async def settle(cluster: RealCluster) -> None:
    """Wait for the repairs that the final reads have started."""
    await _poll_until(lambda: _undelivered_hints(cluster), HINTS_LIMIT_S, "hints are left")
    for node in cluster.nodes.values():
        await repair(node, cluster.password)


async def wait_filled(cluster: RealCluster, node: RealNode) -> None:
    """Wait until the other replicas have filled the empty store of `node`."""
    await _poll_until(lambda: _count_unfilled_partitions(cluster, node), REPAIR_LIMIT_S, "partitions are not filled")


async def repair(node: RealNode, password: str) -> int:
    """Run one pass of anti-entropy on `node`. Returns the number of records moved, or raises `TrialError`.

    A node may still suspect a peer, or drop a connection, after a fault has ended. The pass is then retried.
    """
    deadline, moved = time.monotonic() + RECONNECT_LIMIT_S, 0
    while True:
        found = await _repair_pass(node, password)
        if found["damaged"]:
            raise TrialError(
                f"the repair of {node.name} found {found['damaged']} damaged records, although the trial damages none"
            )
        moved += int(found["received"]) + int(found["sent"])
        if found["complete"]:
            return moved
        if not any(map(_is_unreachable, found["peers"].values())) or time.monotonic() > deadline:
            raise TrialError(f"the repair of {node.name} is not complete: {found}")
        await asyncio.sleep(STATUS_INTERVAL_S)


def _is_unreachable(peer: dict[str, Any]) -> bool:
    return peer["state"] == "unreachable" or peer.get("reason") == "the connection was lost"


async def _repair_pass(node: RealNode, password: str) -> dict[str, Any]:
    address = node.member.client_address
    deadline = time.monotonic() + REPAIR_LIMIT_S
    # A busy node delays its reply, so this loop does not spin.
    found: dict[str, Any] = await ask(address, password, "KV.REPAIR", "START")
    while found["state"] in RUNNING_REPAIR_STATES:
        if time.monotonic() > deadline:
            raise TrialError(f"the repair of {node.name} did not end within {REPAIR_LIMIT_S:g} s: {found}")
        found = await ask(address, password, "KV.REPAIR", "STATUS")
    return found


async def report(cluster: RealCluster, about: RealNode, asked: RealNode | None = None) -> dict[str, Any]:
    """Return the status of the node `about`, or why there is none. The node `asked` reports it, and defaults to
    `about`."""
    document = await ask((asked or about).member.client_address, cluster.password, "KV.STATUS")
    found: dict[str, Any] = next(member["report"] for member in document["members"] if member["number"] == about.number)
    return found


async def _undelivered_hints(cluster: RealCluster) -> str:
    """Describe the undelivered hints. Empty if there are none."""
    kept = []
    for node in cluster.nodes.values():
        by_replica = (await report(cluster, node))["hints"]["homes"]
        kept += [f"{node.name} keeps {count['hints']} hints for {home}" for home, count in by_replica.items()]
    return ", ".join(kept)


async def _unready_nodes(cluster: RealCluster) -> str:
    """Describe the nodes whose `/readyz` fails. Empty if all are ready."""
    reasons = []
    for node in cluster.nodes.values():
        reason = await asyncio.to_thread(why_not_ready, node.member.http_address)
        if reason != "":
            reasons.append(f"{node.name}: {reason or 'no answer'}")
    return ", ".join(reasons)


async def _count_unfilled_partitions(cluster: RealCluster, node: RealNode) -> int:
    return int((await report(cluster, node))["partitions_being_filled"])


async def _poll_until(lacking: Callable[[], Any], limit_s: float, what: str) -> None:
    """Poll until `lacking` reports that nothing is missing."""
    deadline = time.monotonic() + limit_s
    while True:
        try:
            found = await lacking()
        except QuorateError as error:
            found = str(error)
        if not found:
            return
        if time.monotonic() > deadline:
            raise TrialError(f"after {limit_s:g} s {what}: {found}")
        # Nodes print no event for this, so an operator would poll too.
        await asyncio.sleep(STATUS_INTERVAL_S)
