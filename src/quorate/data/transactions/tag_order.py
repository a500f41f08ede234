"""Keeps a read of several keys with one `{tag}` from showing a pipeline's later write without an earlier one.

Once a read has found a write, every new read finds the writes before it. So if a pass finds a write that may be recent,
the other keys of its tag are checked. If one of them has changed, the pass is repeated. A version that was found before
a pass began needs no check, so one key that keeps changing delays nothing for long.

No number of passes suffices while several keys keep changing. The read then holds those keys at their coordinator, as a
key transaction does, which pauses the changes of counters and collections. Puts of whole values bypass a hold. If they
never pause, the read fails, as a reading MULTI does: it cannot tell a pipeline from independent writers.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import canonical_name, hashed_part
from quorate.base.limits import FAN_OUT_WIDE_REQUESTS_MAX, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.data.fan_out import for_each, get_each
from quorate.data.keys import Key, is_same_version, recent_time_at, shows_new_write
from quorate.data.session import Failed, Operation, Session
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.values.key_transactions import KEY_HOLD_MS_MAX
from quorate.values.requests import FetchAndHold
from quorate.values.versions.shared_times import has_shared_time

OnKeyRead = Callable[[Key, GetResult], None]
"""A callback that receives each key with its value."""
ReadPass = Callable[[Session, Sequence[Key], OnKeyRead], Operation[None]]

_REPEATS_MIN: Final = 2
_REPEATS_MAX: Final = 16
_REPEATED_KEYS_MAX: Final = 512
"""A read of many keys holds them after fewer repeats, which read about this many keys in all."""
_HOLD_MS_MIN: Final = 50
_HOLD_TO_REPEAT_FACTOR: Final = 3
_RETRY_MS: Final = 10
_KEEP_CHANGING: Final = Failure(
    "unavailable",
    "other clients keep overwriting several of these keys, so their tag's order of writes cannot be checked. Read them "
    "separately, in a pipeline, or use a conflicts=none bucket",
    code=Code.KEEPS_CHANGING,
)
"""It is not `overloaded`, because the node would then go on trying for as long as a client may wait."""


async def read_in_order(session: Session, keys: Sequence[Key], take: OnKeyRead, read_pass: ReadPass) -> None:
    """Read distinct keys with `read_pass`, as often as their tags require. A key's last call of `take` counts."""
    if not any(b"{" in key for _, key in keys):
        await read_pass(session, keys, take)
        return
    clock = session.database.clock
    ends_ms = clock.monotonic_ms() + (session.left_ms() or REQUEST_TIMEOUT_DEFAULT_MS)
    passes = _Passes(take, recent_time_at(session.now_ms()))
    await read_pass(session, keys, passes.take)
    if not (suspects := passes.end_pass()):
        return
    rereader = session.fork()
    rereader.adjust(reads_internally=True)
    if await passes.are_unchanged(rereader, suspects):
        return

    async def repeat() -> bool:
        """True if a further pass has missed no write."""
        await read_pass(rereader, keys, passes.take)
        return await passes.are_unchanged(rereader, passes.end_pass())

    began_ms, repeats = clock.monotonic_ms(), max(_REPEATS_MIN, min(_REPEATS_MAX, _REPEATED_KEYS_MAX // len(keys)))
    for _ in range(repeats):
        if await repeat():
            return
    hold_ms = _HOLD_MS_MIN + int(_HOLD_TO_REPEAT_FACTOR * (clock.monotonic_ms() - began_ms) / repeats)
    if await _while_held(session, passes.checked_keys(), min(hold_ms, KEY_HOLD_MS_MAX), repeat):
        return
    while clock.monotonic_ms() < ends_ms and session.connected:
        await session.pause(_RETRY_MS)
        if await repeat():
            return
    raise Failed(_KEEP_CHANGING)


async def _while_held(session: Session, keys: list[Key], hold_ms: int, repeat: Callable[[], Operation[bool]]) -> bool:
    """Run `repeat` while the always-writable `keys` are held. A hold that fails only makes its success less likely."""
    store, token = session.database.store, int(session.database.random() * 2**53)
    held = [key for key in keys[:FAN_OUT_WIDE_REQUESTS_MAX] if not session.is_consensus_key(key)]
    fetches = [FetchAndHold(*key, token, hold_ms) for key in held]

    async def hold(fetch: FetchAndHold) -> None:
        await steps.Wait(partial(store.put, fetch))

    await for_each(session, fetches, hold)
    try:
        return await repeat()
    finally:
        for fetch in fetches:  # A second fetch takes over the hold, and keeps it for no time.
            store.put(replace(fetch, hold_ms=0), lambda _: None)


class _Passes:
    """Tracks the versions that the passes of one command have found."""

    def __init__(self, take: OnKeyRead, recent_time: int) -> None:
        self._take = take
        self._recent_time = recent_time
        self._shown_by_tag: dict[bytes, dict[Key, Context]] = {}
        """The versions of the latest pass."""
        self._earlier: dict[Key, Context] = {}
        """The last version of each key that was found before the current pass."""
        self._new_writes_by_tag: dict[bytes, dict[Key, Key | int]] = {}
        """The keys in which the current pass has found a new write, each with the identity of that write."""

    def take(self, key: Key, found: GetResult) -> None:
        tag = hashed_part(canonical_name(*key))
        self._shown_by_tag.setdefault(tag, {})[key] = found.context
        if shows_new_write(found, self._earlier.get(key), self._recent_time):
            self._new_writes_by_tag.setdefault(tag, {})[key] = _multi_put_of(found) or key
        self._take(key, found)

    def end_pass(self) -> list[Key]:
        """Return the keys that this pass may have read too early: those beside a new write of another key."""
        suspects: list[Key] = []
        for tag, new_writes in self._new_writes_by_tag.items():
            shown = self._shown_by_tag[tag]
            if len(shown) > 1:
                is_one_write = len(set(new_writes.values())) == 1
                suspects += [key for key in shown if key not in new_writes] if is_one_write else shown
                self._earlier.update(shown)
        self._new_writes_by_tag = {}
        return suspects

    def checked_keys(self) -> list[Key]:
        """Return the keys of each tag in which a pass has found a new write."""
        return list(self._earlier)

    async def are_unchanged(self, session: Session, keys: list[Key]) -> bool:
        changed: list[Key] = []

        def compare(key: Key, found: GetResult) -> None:
            if not is_same_version(self._earlier[key], found.context):
                changed.append(key)
            self._earlier[key] = found.context

        await get_each(session, keys, compare)
        return not changed


def _multi_put_of(found: GetResult) -> int:
    """Return the shared time of the multi-put that has written the key's only value, or 0."""
    time, siblings = found.context.time, found.siblings
    return time if len(siblings) == 1 and siblings[0].time == time and has_shared_time(siblings[0]) else 0
