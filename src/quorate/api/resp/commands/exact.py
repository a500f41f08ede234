"""Commands that have to take effect in one step: those with a condition, and those that read a key and then write it.

In a bucket without conflicts, what follows from a read is written only if nothing was written in between. Otherwise the
command begins again (`isolation`). In other buckets, another client can write between the two steps, and commands with
a condition are refused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.api.resp import isolation, replies
from quorate.api.resp.commands.command import Command
from quorate.api.resp.commands.typed import of_type
from quorate.core.cells import TYPE_NAMES
from quorate.core.errors import CallerError
from quorate.core.keyspace import split_name
from quorate.core.store import Failure, GetRequest, GetResult, PutRequest, PutResult, Store

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection
    from quorate.api.resp.key_snapshots import SnapshotStore
    from quorate.api.resp.pending_replies import PendingReply

ANY_TYPE: Final = b"".join(TYPE_NAMES)

Make = Callable[[GetResult], PutRequest | bytes]
"""The write that follows from what a key holds, or the reply if there is nothing to write. May raise `CallerError`."""
Tell = Callable[[PutResult], bytes]
"""The reply after that write."""


def takes_one_step(connection: RespConnection, bucket: bytes) -> bool:
    """Does a command that reads and then writes have to be isolated? One of a transaction is already."""
    return connection.store.bucket_properties(bucket).serialised and not connection.isolation.scratch


def read_before_write(store: Store, bucket: bytes, key: bytes) -> GetRequest:
    """What the write leaves out, since this read has not found it, stays beside it."""
    return GetRequest(bucket, key, store.bucket_properties(bucket).r_before_write)


def read_and_write(
    pending: PendingReply, name: tuple[bytes, bytes], make: Make, tell: Tell, kinds: bytes = ANY_TYPE
) -> None:
    """Read a key, write what `make` returns for it, and reply.

    `name`: the bucket and the key. `kinds`: types that the key may have, or it is an error. In a bucket without
    conflicts, `make` and `tell` may be called several times.
    """
    connection = pending.connection
    held_bytes = 0

    def hold(request: PutRequest) -> None:
        nonlocal held_bytes
        size = len(request.value) + sum([len(change.name) for change in request.changes])
        size += sum([len(change.value) for change in request.changes if isinstance(change.value, bytes)])
        pending.hold(max(0, size - held_bytes))
        held_bytes = max(size, held_bytes)

    def steps(store: Store, answer: Callable[[bytes], None]) -> None:
        def on_read(found: GetResult | Failure) -> None:
            try:
                made = replies.failure(found) if isinstance(found, Failure) else make(found)
            except CallerError as error:
                made = replies.caller_error(error)
            if isinstance(made, bytes):
                answer(made)
                return
            hold(made)
            store.put(made, on_written)

        def on_written(result: PutResult | Failure) -> None:
            answer(replies.failure(result) if isinstance(result, Failure) else tell(result))

        store.get(read_before_write(store, *name), of_type(kinds, on_read))

    def run(snapshot: SnapshotStore) -> bytes:
        found: list[bytes] = []
        steps(snapshot, found.append)  # type: ignore[arg-type]
        return found[0]

    if takes_one_step(connection, name[0]):
        isolation.IsolatedRun(connection, [name], run, isolation.answering(pending)).start()
    else:
        steps(connection.store, pending.fill)


def in_one_step(command: Command) -> Command:
    """A command that reads keys, and then writes the first of them."""
    two_steps = command.handler

    def handler(connection: RespConnection, arguments: list[bytes]) -> None:
        keys = [split_name(name) for name in command.keys(arguments)]
        if not all(takes_one_step(connection, bucket) for bucket, _ in keys):
            two_steps(connection, arguments)
            return
        pending = connection.pending_reply()
        scratch = connection.server.scratch(connection)

        def run(snapshot: SnapshotStore) -> bytes:
            scratch.store = snapshot  # type: ignore[assignment]
            return isolation.execute(scratch, arguments)

        isolation.IsolatedRun(connection, keys, run, isolation.answering(pending)).start()

    return command.handled_by(handler)
