"""Keeps a read of several keys with one `{tag}` from showing a pipeline's later write without an earlier one.

Once a read has found a write, every new read finds the writes before it. So if a pass finds a write that may be recent,
the other keys of its tag are checked. If one of them has changed, the pass is repeated. A version that was found before
a pass began needs no check, so one key that keeps changing delays nothing for long.

No number of passes suffices while several keys keep changing. The last pass then counts unchecked.

Rejected: failing in that case, as a reading MULTI does. A reader cannot tell a pipeline from independent writers, so an
MGET of busy counters would fail for as long as they are busy.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.base.keyspace import canonical_name, hashed_part
from quorate.data.fan_out import get_each
from quorate.data.keys import Key, is_same_version, recent_time_at, shows_new_write
from quorate.data.session import Operation, Session
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import Context
from quorate.values.versions.shared_times import has_shared_time

OnKeyRead = Callable[[Key, GetResult], None]
"""A callback that receives each key with its value."""
ReadPass = Callable[[Session, Sequence[Key], OnKeyRead], Operation[None]]

_REPEATS_MIN: Final = 2
_REPEATS_MAX: Final = 16
_REPEATED_KEYS_MAX: Final = 512
"""A read of many keys is repeated less often, so that its repeats read about this many keys in all."""


async def read_in_order(session: Session, keys: Sequence[Key], take: OnKeyRead, read_pass: ReadPass) -> None:
    """Read distinct keys with `read_pass`, as often as their tags require. A key's last call of `take` counts."""
    if not any(b"{" in key for _, key in keys):
        await read_pass(session, keys, take)
        return
    passes = _Passes(take, recent_time_at(session.now_ms()))
    await read_pass(session, keys, passes.take)
    for _ in range(max(_REPEATS_MIN, min(_REPEATS_MAX, _REPEATED_KEYS_MAX // len(keys)))):
        suspects = passes.end_pass()
        if not suspects:
            return
        rereader = session.fork()
        rereader.adjust(reads_internally=True)
        if await passes.are_unchanged(rereader, suspects):
            return
        await read_pass(rereader, keys, passes.take)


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
