"""Lets a write to a counter or collection wait for concurrent puts of the same key.

A put is *open* until its coordinator has replied. Until then it may send a *second round*, which removes counter or
collection elements that it had missed (`values.plain.second_round`). An increment that read those elements meanwhile
could return a result that fits no order of the commands. So the write reads the key from the put's coordinator, which
answers when its puts of that key have ended. Puts never wait for this read, so there is no deadlock.

If the put's coordinator is unreachable or slow, the write assumes that the put has ended, because the bucket must stay
writable.

Repeating the increment after the put would not work: if a GETSET had already returned it, it would count twice.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.keyspace import split_storage_key
from quorate.base.steps import Wait
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.quorum.messages import Read, ReadReply
from quorate.dynamo.quorum.put_batches import BatchedPut, PutBatch
from quorate.dynamo.quorum.put_operation import PutOperation, Stage
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS, FLAG_REPLACES_ALL
from quorate.net.dispatch import Handler
from quorate.net.messages import Status
from quorate.node.available.merging.put import ElementRound
from quorate.node.available.plain.put import ExtendedPut
from quorate.node.common.context import NodeContext
from quorate.values.crdt.messages import ReadAfterPuts

_WAIT_TIME_DIVISOR: Final = 4
"""A write spends at most a quarter of its remaining time on waiting for puts."""


class _WatchedCallback:
    """Wraps a put's callback so that it also calls `watchers`. A put is wrapped only when a write waits for it, so
    other puts have no overhead."""

    def __init__(self, callback: Callable[[Any], None]) -> None:
        self._callback = callback
        self.watchers: list[Callable[[], None]] = []

    def __call__(self, result: Any) -> None:
        try:
            self._callback(result)
        finally:
            for watcher in self.watchers:
                watcher()


def _add_watcher(callback: Callable[[Any], None], watcher: Callable[[], None]) -> _WatchedCallback:
    watched = callback if isinstance(callback, _WatchedCallback) else _WatchedCallback(callback)
    watched.watchers.append(watcher)
    return watched


def _puts_in_first_round(node: NodeContext, key: bytes) -> list[PutOperation | BatchedPut]:
    """This node's puts of `key` that are in their first round. A put in its second round needs no wait, because it has
    already stored its result on this node."""
    puts: list[PutOperation | BatchedPut] = []
    for one in node.peers.requests.pending.values():
        if isinstance(one, PutOperation):
            if one.key == key and one.stage is not Stage.ENDED:
                puts.append(one)
        elif isinstance(one, PutBatch):
            waiting = [put for put in one.requests if put.is_waiting and put.job.key == key]
            puts += [put for put in waiting if isinstance(put, BatchedPut) and put not in puts]
    # Keep only the puts that can remove a counter or a collection's elements, such as SET and DEL.
    return [put for put in puts if put.flags & (FLAG_REPLACES_ALL | FLAG_CHANGES_ELEMENTS)]


def _after_own_puts(node: NodeContext, key: bytes, limit_ms: int, then: Callable[[None], None]) -> None:
    """Call `then` once: when this node's open puts of `key` have ended, or after `limit_ms`."""
    puts = _puts_in_first_round(node, key)
    left = len(puts)

    def end(count: int) -> None:
        nonlocal left
        is_last, left = 0 < left <= count, left - count
        if is_last:
            then(None)

    for put in puts:
        put.reply = _add_watcher(put.reply, partial(end, 1))
        # A put that needs a second round calls `on_conflicts` instead of `reply`, so watch both.
        if isinstance(put, ExtendedPut) and isinstance(put.second_round, ElementRound):
            put.second_round.on_conflicts = _add_watcher(put.second_round.on_conflicts, partial(end, 1))
    if puts:
        node.ports.scheduler.call_later(limit_ms, partial(end, left))
    else:
        then(None)


def on_read(node: NodeContext, read: Handler, member: int, message: ReadAfterPuts, age_ms: float) -> None:
    """Handle a `ReadAfterPuts`: wait for this node's open puts, then call `read`, the handler of `Read`."""

    def answer(_: None) -> None:
        if split_storage_key(message.key)[0] in node.bootstrap.held_back:
            node.peers.send(member, ReadReply(message.id, Status.NOT_READY))
        else:
            read(member, Read(message.id, message.remaining_ms, message.ring_version, message.key, True), age_ms)

    _after_own_puts(node, message.key, message.remaining_ms, answer)


async def read_after_open_puts(node: NodeContext, key: bytes, writers: list[int], left_ms: int) -> list[bytes]:
    """Wait until the members in `writers` have finished their puts of `key`. Returns the key's record from each of them
    that is another replica."""
    peers, view = node.peers, node.view
    limit_ms = max(1, min(int(node.ports.options.retry_ms), left_ms // _WAIT_TIME_DIVISOR))
    if peers.own_number in writers:
        await Wait[None](partial(_after_own_puts, node, key, limit_ms))
    asked = [one for one in view.placement_of(key).write_replicas if one in writers and one != peers.own_number]
    version = view.version
    question = partial(ReadAfterPuts, remaining_ms=limit_ms, ring_version=version, key=key)
    bodies = []
    for member, answer in (await answers(peers, list(filter(peers.usable, asked)), question, limit_ms)).items():
        if answer.status == Status.OK and await node.storage.page_merges.fetched(member, key, answer.body):
            bodies.append(answer.body)
    return bodies if view.version == version else []
