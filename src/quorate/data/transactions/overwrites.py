"""Reduces commands that only overwrite keys to one write for each key, and works out what each command has done."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.data import events
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.transactions import many_keys
from quorate.data.ttls import BUCKET, NEVER, expiring_at
from quorate.interface.store import ExpiryRequest
from quorate.metadata.users import ADMIN_ACCOUNT
from quorate.values.elements.changes import DELETE
from quorate.values.request_parts import value_bytes_of
from quorate.values.requests import ChangeElements, DataWrite, PutRequest

Step = DataWrite | ExpiryRequest
"""An unconditional put, a `DELETE`, or a new TTL for a key that an earlier step has written."""

_COMMANDS_PER_STEP: Final = 1_024
_TTL_WITHOUT_VALUE: Final = (
    "nothing was done: this MULTI changes the TTL of a key, but the command that sets that key has invalid arguments"
)


class Overwrite(NamedTuple):
    arguments: Sequence[bytes]
    """The command, which names the keyspace events."""
    steps: Sequence[Step]


def delete_step(key: Key) -> Step:
    return ChangeElements(*key, DELETE)


async def run(session: Session, commands: Sequence[Overwrite]) -> list[int]:
    """Run the commands as one multi-put. Returns how many keys each has changed."""
    now_ms = session.now_ms()
    last: dict[Key, DataWrite] = {}
    deleted_first: list[Key] = []
    for count, command in enumerate(commands, 1):
        if not count % _COMMANDS_PER_STEP:
            await session.pause()
        for step in command.steps:
            key = (step.bucket, step.key)
            if key not in last and type(step) is ChangeElements:
                deleted_first.append(key)
            last[key] = _after(last.get(key), step, now_ms)
    await _require_readable(session, [key for key in deleted_first if type(last[key]) is PutRequest])
    writes = list(last.values())
    session.hold(sum([value_bytes_of(write) for write in writes]))
    existed = dict(zip(last, await many_keys.write_together(session, writes), strict=True))

    last.clear()
    changed = []
    for count, command in enumerate(commands, 1):
        if not count % _COMMANDS_PER_STEP:
            await session.pause()
        session.command = command.arguments
        changed.append(0)
        for step in command.steps:
            key = (step.bucket, step.key)
            before = last.get(key)
            last[key] = _after(before, step, now_ms)
            effects = _effects_of(session, step, before, last[key], existed[key])
            changed[-1] += bool(effects)
            session.note(key, effects)
    return changed


async def _require_readable(session: Session, keys: list[Key]) -> None:
    """Fail unless the replicas can tell whether these keys exist. A put goes on without knowing that, but the DEL that
    it absorbs must report it."""
    reader = session.fork()
    reader.account = ADMIN_ACCOUNT  # DEL needs no right to read.
    reader.adjust(reads_internally=True)

    async def read(key: Key) -> None:
        await reader.get_before_write(key)

    await for_each(reader, keys, read)


def _after(before: DataWrite | None, step: Step, now_ms: int) -> DataWrite:
    """Return the write that has the effect of `before` and then `step`."""
    if type(step) is not ExpiryRequest:
        return step
    if before is None:
        raise CallerError(_TTL_WITHOUT_VALUE)
    if type(before) is not PutRequest or NEVER < step.expiry_ms <= now_ms:
        return ChangeElements(before.bucket, before.key, DELETE)
    return expiring_at(before, step.expiry_ms, now_ms)


def _effects_of(session: Session, step: Step, before: DataWrite | None, after: DataWrite, existed: bool) -> list[bytes]:
    if type(after) is not PutRequest or isinstance(step, ChangeElements):
        return [events.DELETED] if (existed if before is None else type(before) is PutRequest) else []
    if type(step) is PutRequest:
        return [events.STRING_WRITTEN, events.EXPIRE_EVENT] if step.ttl_ms > 0 else [events.STRING_WRITTEN]
    if step.expiry_ms:
        return [events.EXPIRE_EVENT]
    assert type(before) is PutRequest
    ttl = session.store.bucket_properties(step.bucket).ttl if before.ttl_ms == BUCKET else before.ttl_ms
    return [events.PERSIST_EVENT] if ttl else []
