"""Schedules a client's background work, and fetches the ring. It does no IO: `calls` sends the commands.

The client asks known members first, then seeds, and suspected nodes last. It rotates through the members, because a
member that is cut off would never have a newer ring. A member is asked only for a newer ring. A seed that is not a
member must send its whole ring, which exposes a node of another cluster at that address. Until a member responds, all
requests go to such a seed, which is called the gateway (see `routing`).
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final

import msgspec

from quorate.base.errors import CallerError, Overloaded, PeerError, QuorateError, Unavailable
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.limits import RECONNECT_DELAY_MIN_MS, REPLICAS_MAX, RING_POLL_INTERVAL_MS
from quorate.base.reply_codes import ReplyCode
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import read_command, ring_command, ring_of_reply
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind, Reply, failure_of
from quorate.client.wire.ring_reply import (
    Placement,
    avoided_of_reply,
    databases_of_reply,
    groups_of_reply,
    level_of_reply,
    reports_slow_disk,
)

_REFRESH_INTERVAL_MIN_MS: Final = 500
"""The shortest interval between two requests for the ring, however many failures suggest that it has changed."""
_DECAY_CHECK_INTERVAL_MS: Final = 1_000


class HousekeepingSchedule:
    """Schedules the next ring poll, probe and decay of latencies. Times are monotonic milliseconds."""

    def __init__(self, now_ms: float) -> None:
        self._last_poll_ms = now_ms

    def wait_ms[NodeT: Node](self, router: Router[NodeT], now_ms: float) -> float:
        """Return the time until the next housekeeping is due, unless a failure makes it due earlier."""
        due = [self._last_poll_ms + RING_POLL_INTERVAL_MS, now_ms + _DECAY_CHECK_INTERVAL_MS]
        if router.ring_wanted and not router.denied_everywhere():
            due.append(self._last_poll_ms + _REFRESH_INTERVAL_MIN_MS)
        probe_ms = router.next_probe_ms()
        if probe_ms is not None:
            due.append(probe_ms)
        return max(RECONNECT_DELAY_MIN_MS / 2, min(due) - now_ms)

    def poll_is_due[NodeT: Node](self, router: Router[NodeT], now_ms: float) -> bool:
        """True if the client should ask for the ring now. In that case, the next poll is scheduled too."""
        wanted = router.ring_wanted and not router.denied_everywhere()
        interval_ms = _REFRESH_INTERVAL_MIN_MS if wanted else RING_POLL_INTERVAL_MS
        if now_ms - self._last_poll_ms < interval_ms:
            return False
        self._last_poll_ms = now_ms
        router.ring_wanted = False
        return True


def learn_ring[NodeT: Node](
    router: Router[NodeT], seeds: Sequence[str], to_close: list[NodeT]
) -> Generator[tuple[NodeT, Command], Reply]:
    """Fetch and install the ring. Yields each (node, command) to send, and the caller sends back the reply.

    The caller must close the nodes in `to_close` afterwards, or pass them to another call to reuse their connections.

    If no ring arrives, it raises `Overloaded` if a node has asked for a later retry. Otherwise it raises `CallerError`
    if a node refuses the password or none is a Quorate node, and `Unavailable` in all other cases. Unless all nodes
    refuse the password, these last two errors list each node with its failure.
    """
    failures: list[tuple[str, AttemptFailure]] = []
    for node in _ring_sources(router, seeds, to_close):
        stranger = node in to_close
        known = router.ring.version if router.ring is not None and not stranger else None
        command = ring_command(known, router.avoided if router.level >= LEVEL_0_18 else None)
        reply = yield node, command
        if reply is None and known is not None:
            to_close += router.use_gateway(node if node is router.gateway else None)
            return
        if reply is None or not command.accepts(reply):
            failures.append((node.address, failure_of(command, reply)))
            continue
        try:
            ring, default_n, defaults = ring_of_reply(reply)
            departed = router.install(ring, node, default_n, defaults, groups_of_reply(reply))
        except (PeerError, CallerError) as error:
            failures.append((node.address, AttemptFailure(FailureKind.UNAVAILABLE, str(error))))
            continue
        router.level = max(router.level, level_of_reply(reply))
        router.avoid_members(avoided_of_reply(reply))
        if reports_slow_disk(reply):
            router.note_slow_disks()
        to_close[:] = departed + [other for other in to_close if other is not node]
        outside = (stranger or node is router.gateway) and node not in router.nodes.values()
        to_close += router.use_gateway(node if outside else None)
        answer = yield node, read_command("KV.BUCKETS")
        if isinstance(answer, bytes):
            router.set_buckets(databases_of_reply(reply, default_n) | placement_of_buckets(answer))
        return
    raise _no_ring_error(failures)


def _no_ring_error(failures: list[tuple[str, AttemptFailure]]) -> QuorateError:
    """Return the error for a client that got no ring. `failures` has each node's address and failure."""
    latest = {failure.kind: failure for _, failure in failures}
    if latest.keys() == {FailureKind.DENIED}:
        return CallerError(latest[FailureKind.DENIED].message)
    if overload := latest.get(FailureKind.OVERLOADED):
        return Overloaded(f"{overload.message}; retry in {overload.retry_after_ms} ms", overload.retry_after_ms)
    may_pass = FailureKind.DENIED not in latest and latest.keys() - {FailureKind.REFUSED, FailureKind.MALFORMED}
    reasons = "; ".join(f"{address}: {_describe_failure(failure)}" for address, failure in failures)
    if latest.keys() == {FailureKind.NOT_SENT} and all(one.startswith(("127.", "localhost:")) for one, _ in failures):
        reasons += ". If no cluster is running on this machine, start one with `quorate up`"
    return (Unavailable if may_pass else CallerError)(f"cannot connect to the cluster: {reasons}")


def _ring_sources[NodeT: Node](router: Router[NodeT], seeds: Sequence[str], to_close: list[NodeT]) -> list[NodeT]:
    """List the nodes to ask for the ring: healthy members, the gateway, other seeds, and then suspected members.

    Nodes that are created for seeds are added to `to_close`.
    """
    nodes = list(router.nodes.values())
    first = router.ring_questions % max(1, len(nodes))
    router.ring_questions += 1
    nodes = nodes[first:] + nodes[:first]
    gateway = [] if router.gateway is None else [router.gateway]
    known = {*router.nodes, *(node.address for node in gateway)}
    asked_before = {node.address: node for node in to_close}
    strangers = [asked_before.get(address) or router.make_node(address) for address in seeds if address not in known]
    to_close[:] = [*(node for node in to_close if node not in strangers), *strangers]
    healthy = [node for node in nodes if not node.suspected]
    return healthy + gateway + strangers + [node for node in nodes if node.suspected]


def _describe_failure(failure: AttemptFailure) -> str:
    if failure.kind is FailureKind.MALFORMED or failure.code == ReplyCode.UNKNOWN_COMMAND:
        return f"this is not the client port of a Quorate node ({failure.message})"
    if failure.cause is FailureKind.LOST:
        return f"{failure.message}. Check that the node is running, and that this is its client port, not its peer port"
    return failure.message


def placement_of_buckets(reply: Reply) -> dict[bytes, Placement]:
    """Decode a reply to KV.BUCKETS. An invalid reply is ignored. That is safe, because nodes forward misrouted
    requests."""
    try:
        rows = msgspec.json.decode(reply, type=dict[str, Placement])
    except TypeError, msgspec.DecodeError:
        return {}
    return {name.encode(): one for name, one in rows.items() if 1 <= one.n <= REPLICAS_MAX}
