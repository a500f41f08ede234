"""Both ends of a transaction that runs at the leader of its keys' replica group (`node.consistent.groups.programs`).

The client's node calls `send_program`. The leader runs the operations with `run_program`, on a workspace that changes
its records directly. Whatever the leader declines goes through `runner`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, TypeVar, cast

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Operation, Session
from quorate.data.transactions.in_doubt import InDoubtCommit
from quorate.data.workspaces.workspace import Fetched, Workspace
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.interface.store import KeyStore
from quorate.values.pages.page_set import PageSet
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import LeaderKeys

T = TypeVar("T")


class Declined(Exception):
    """The leader has not run a transaction, and never will. The caller must run it on this node."""


async def send_program(session: Session, key: Key, program: bytes, only_reads: bool = False) -> bytes:
    """Have the leader of `key` run a program, and return its result. Raises `Declined`, or `Failed` if the outcome
    stays unknown for the session's `resolve_ms`, and for as long as the session keeps resolving."""
    result = await _send(session, key, program, only_reads)
    if result is not None and not result.done and result.outcomes:  # The leader has named a better key.
        result = await _send(session, cast(Key, result.outcomes), program, only_reads)
    if result is None or not result.done:
        session.database.store.count("transactions_declined")
        raise Declined
    return cast(bytes, result.outcomes[0])


async def _send(session: Session, key: Key, program: bytes, only_reads: bool) -> PutResult | None:
    store, clock = session.database.store, session.database.clock
    request, close = store.transactions().label_program(key, program)
    sent_ms = clock.monotonic_ms()

    def is_wanted() -> bool:
        return clock.monotonic_ms() - sent_ms < session.resolve_ms or session.keeps_resolving()

    result: PutResult | Failure | None = await steps.Wait(partial(store.put, request))
    if isinstance(result, Failure) and result.kind == "unknown" and not only_reads:
        in_doubt = InDoubtCommit(session.database, request, sent_ms, close, result)
        result = await in_doubt.resolve(is_wanted)
        if not isinstance(result, PutResult) or not (result.done or is_wanted()):
            close()
            raise Failed(in_doubt.failure)
    close()
    return result if isinstance(result, PutResult) else None


def run_program(workspace: LeaderWorkspace, operation: Operation[T]) -> T | None:
    """Run an operation that uses `workspace`. Returns None if it needs a pause, or anything outside its keys."""
    values: list[Any] = [None]
    try:
        while values:
            operation.send(values.pop()).start(values.append)
    except StopIteration as end:
        result: T = end.value
        return None if workspace.missing_listings or workspace.missing_pages or workspace.after_commit else result
    operation.close()
    return None


class _Reads(Mapping[Key, GetResult]):
    """All keys count as read, because the leader opens each when it is first used."""

    def __init__(self, keys: LeaderKeys) -> None:
        self._keys = keys

    def __contains__(self, key: object) -> bool:
        return True

    def __getitem__(self, key: Key) -> GetResult:
        found = self._keys.get(key)
        if isinstance(found, Failure):
            raise Failed(found)
        return found

    def __iter__(self) -> Iterator[Key]:
        return iter(())

    def __len__(self) -> int:
        return 0


class _Savepoint:
    __slots__ = ("_keys", "_savepoint")

    def __init__(self, keys: LeaderKeys) -> None:
        self._keys = keys
        self._savepoint = keys.savepoint()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self._keys.roll_back(self._savepoint)


class LeaderWorkspace(Workspace):
    """A workspace without drafts: each put changes the record that the leader will replicate."""

    at_leader = True

    def __init__(self, store: KeyStore, keys: LeaderKeys, random: Callable[[], float]) -> None:
        super().__init__(store, _Reads(keys), {}, keys.wall_ms(), 0, Fetched(random))
        self._keys = keys

    def apply(self, request: GetRequest | PutRequest) -> Any:
        if type(request) is PutRequest:
            return self._keys.put(request)
        return self._keys.get((request.bucket, request.key))

    def preparing(self, request: PutRequest) -> Iterator[object]:
        return iter(())

    def savepoint(self) -> _Savepoint:
        return _Savepoint(self._keys)

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        return self._keys.pages((bucket, key))
