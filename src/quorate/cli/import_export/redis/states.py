"""Summarises what a server holds under a key, to compare it with the other server or with an earlier copy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from xxhash import xxh3_128_digest

from quorate.cli.import_export.redis import contents
from quorate.cli.import_export.redis.contents import KeyContent
from quorate.cli.import_export.redis.servers import Command, KeyRefused

Expiring = tuple[tuple[int, int], ...]
"""For a hash: each time at which fields expire, in order, with their share of the key's digest."""


class State(NamedTuple):
    """What one server holds under a key."""

    digest: int = 0
    """The sum of the hashes of the key's members."""
    expires_ms: int = 0
    expiring: Expiring = ()
    refusal: str = ""
    """Why the key cannot be read."""

    @property
    def fingerprint(self) -> bytes:
        return xxh3_128_digest(b"%d %d" % (self.digest, self.expires_ms))

    @property
    def has_ttls(self) -> bool:
        return bool(self.expires_ms or self.expiring)

    def at(self, now_ms: int) -> State:
        """Return what is left at `now_ms`, once the key or some of its fields have expired."""
        if not self.has_ttls:
            return self
        digest = self.digest - sum(share for expiry_ms, share in self.expiring if expiry_ms <= now_ms)
        if not digest or 0 < self.expires_ms <= now_ms:
            return NO_VALUE
        return State(digest, self.expires_ms, tuple(one for one in self.expiring if one[0] > now_ms))

    def expires_into(self, later: State, now_ms: int) -> bool:
        """True if `later` differs from this state only by expiries up to `now_ms`."""
        expired = len(self.expiring) - len(later.expiring)
        last_ms = self.expiring[expired - 1][0] if expired > 0 else 0
        return later in (self.at(min(last_ms, now_ms)), self.at(now_ms))


NO_VALUE: Final = State()


def read_states(
    read: Callable[[list[bytes]], Iterator[KeyContent]], keys: list[bytes], states: dict[bytes, State]
) -> None:
    for content in read(keys):
        states[content.key] = state_of(content)


def state_of(content: KeyContent) -> State:
    expiring: Counter[int] = Counter()
    try:
        digest = contents.digest(content._replace(commands=_tally_expiring(content, expiring)))
    except KeyRefused as error:
        return State(refusal=str(error))
    digest -= expiring.pop(0, 0)  # These fields have expired during the read.
    return State(digest, content.expires_ms, tuple(sorted(expiring.items()))) if digest else NO_VALUE


def _tally_expiring(content: KeyContent, expiring: Counter[int]) -> Iterator[Command]:
    """Yield the commands of `content`, and add each hash field's share of the digest to `expiring`, by its expiry."""
    values: dict[bytes, bytes] = {}
    for command in content.commands:
        if command[0] == b"HSET":
            values = dict(zip(command[2::2], command[3::2], strict=True))
        elif command[0] == b"HPEXPIREAT":
            field = command[-1]
            own = [(b"HSET", content.key, field, values[field]), command]
            expiring[int(command[2])] += contents.digest(content._replace(commands=iter(own)))
        yield command
