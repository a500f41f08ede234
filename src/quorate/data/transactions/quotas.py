"""Refuses a transaction, or a write of several keys, as a whole if it would grow a full bucket.

A transaction is judged by its net effect, because many that free space also write: LMOVE pushes, LTRIM may rewrite its
list, and XREADGROUP notes its deliveries. The store checks single puts (`node.common.writes.write_gate`).
"""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import Final

from quorate.base.failure import Code, CodedError, Failure
from quorate.base.limits import CHANGES_PER_STEP_MAX
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Session, raise_if_failure
from quorate.data.workspaces.workspace import Workspace
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.interface.store import KeyStore
from quorate.metadata.size_limits import ALL_DATABASES
from quorate.values.elements.changes import ASSIGN_EXPIRING, adds_data
from quorate.values.elements.elements import STREAM, STREAM_ENTRY
from quorate.values.key_summary import summary_of
from quorate.values.request_parts import changes_of, may_grow
from quorate.values.requests import DataWrite

POP_ALLOWANCE_BYTES: Final = 1_024
"""How much a transaction may add if it also shrinks a collection or deletes a key. A worker that takes a job writes a
lock or a status, and without workers a full queue would never drain."""
_FIELD_TTL_BYTES: Final = 8


def require_room(store: KeyStore, keys: Iterable[Key], ignored: Container[bytes] = ()) -> None:
    """Raise `CallerError` if one of the keys may not grow. The limits named in `ignored` do not apply."""
    for key in keys if store.quotas.full else ():
        failure = _refusal(store, key, ignored)
        if failure is not None and failure.code is Code.BUCKET_FULL:
            store.quotas.count_refusal(key[0])
            raise CodedError(failure.message, Code.BUCKET_FULL)


def _refusal(store: KeyStore, key: Key, ignored: Container[bytes]) -> Failure | None:
    return next((store.quotas.full[one] for one in store.quotas.reached_limits(*key) if one not in ignored), None)


async def wait_for_room(session: Session, keys: Sequence[Key], ignored: Container[bytes] = ()) -> None:
    """Like `require_room`, but first wait while eviction is catching up, which takes a bounded time."""
    store = session.database.store
    one_per_bucket = {key[0]: key for key in keys}.values()
    for key in one_per_bucket:
        while (failure := _refusal(store, key, ignored)) is not None and failure.kind == "overloaded":
            if session.left_ms() or not session.connected:
                raise Failed(failure)
            await session.pause(failure.retry_after_ms)
    require_room(store, one_per_bucket, ignored)


async def admit_transaction(session: Session, workspace: Workspace, writes: Sequence[DataWrite]) -> None:
    """Raise `CallerError` or `Failed` unless the `writes` of `workspace` fit each limit."""
    growth: Counter[bytes] = Counter()
    growing: dict[bytes, Key] = {}
    allowances: dict[bytes, int] = {}
    for count, write in enumerate(writes, 1):
        if not count % CHANGES_PER_STEP_MAX:
            await session.pause()
        key = (write.bucket, write.key)
        limits = workspace.quotas.reached_limits(*key)
        if not limits:
            continue
        before = workspace.reads[key]
        after = raise_if_failure(workspace.apply(GetRequest(*key)))
        added = summary_of(write.key, after).size_bytes - summary_of(write.key, before).size_bytes
        growth.update(dict.fromkeys(limits, added))
        if added < 0 and (before.collection is not None or not after.found):
            allowances.update(dict.fromkeys(limits, POP_ALLOWANCE_BYTES))
        elif may_grow(write) and not (_only_consumes_stream(write, before) or _only_sets_ttls(write, added)):
            growing.update(dict.fromkeys(limits, key))
    ignored = {name for name in growth if growth[name] <= allowances.get(name, 0)}
    if workspace.ignores_maxmemory:
        ignored.add(ALL_DATABASES)
    await wait_for_room(session, list(growing.values()), ignored)


def _only_consumes_stream(write: DataWrite, before: GetResult) -> bool:
    added = {change.name[:2] for change in changes_of(write) if adds_data(change)}
    return before.found and {name[:1] for name in added} == {STREAM} and STREAM_ENTRY not in added


def _only_sets_ttls(write: DataWrite, added_bytes: int) -> bool:
    """True if a hash has grown by no more than the TTLs of its fields (`values.expiry.fields`)."""
    sizes = [len(one.name) + _FIELD_TTL_BYTES for one in changes_of(write) if one.action == ASSIGN_EXPIRING]
    return bool(sizes) and added_bytes <= sum(sizes)
