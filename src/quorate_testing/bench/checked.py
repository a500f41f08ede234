"""A load that checks its reads: a get must return the latest put of its key that was acknowledged before the get began.

Each value begins with a number that rises with each put of its key. A key has one writer at a time, so a get that
returns a lower number than the last acknowledged one has missed a write. After the last phase, every key is read once
more. Each put passes the latest context that its writer has seen, so a put with an unknown outcome that arrives late
cannot replace a later one.
"""

import asyncio
from typing import Any, Final

import msgspec

from quorate.base.errors import QuorateError
from quorate_testing.bench.load import Bench, Load, Target

SEQUENCE_NUMBER_BYTES: Final = 8
VERIFY_CONCURRENCY: Final = 64
VERIFY_ATTEMPTS: Final = 20
VERIFY_RETRY_PAUSE_S: Final = 0.25


class StaleRead(QuorateError):
    """A get missed a put that had been acknowledged before it began."""


class Verdict(msgspec.Struct):
    """The result of the final read of every key."""

    keys: int = 0
    lost: int = 0
    """Keys whose latest acknowledged put is missing."""
    unread: int = 0
    """Keys that could not be read."""
    phase: str = "check"

    def add(self, other: Verdict) -> None:
        self.keys += other.keys
        self.lost += other.lost
        self.unread += other.unread


class CheckedBench(Bench):
    """A `Bench` that counts stale reads as errors of the kind `StaleRead`. Each process uses only its own keys."""

    def __init__(self, bucket: Target, load: Load) -> None:
        super().__init__(bucket, load)
        self._set_key_chooser(self._own_keys)
        self._last_sent_by_key: dict[bytes, int] = {}
        """For each key, the highest sequence number that any put has carried, acknowledged or not."""
        self._last_acked_by_key: dict[bytes, int] = {}
        self._contexts_by_key: dict[bytes, str | None] = {}
        self._keys_in_flight: set[bytes] = set()

    async def verify(self) -> Verdict:
        """Read each of this process's keys, and count those that are unreadable or have lost an acknowledged put."""
        verdict = Verdict(len(self._own_keys))
        keys = iter(self._own_keys)

        async def worker() -> None:
            for key in keys:
                for attempt in range(1, VERIFY_ATTEMPTS + 1):
                    try:
                        found = newest_sequence_number(await self._bucket.get(key))
                        verdict.lost += found < self._last_acked_by_key.get(key, 0)
                        break
                    except QuorateError:
                        verdict.unread += attempt == VERIFY_ATTEMPTS
                        await asyncio.sleep(VERIFY_RETRY_PAUSE_S)

        await asyncio.gather(*(worker() for _ in range(VERIFY_CONCURRENCY)))
        return verdict

    async def _put_any(self) -> None:
        """Put one of this process's keys, preferring one that has no put in flight."""
        key = self._next_key()
        while key in self._keys_in_flight and len(self._keys_in_flight) < len(self._own_keys):
            key = self._next_key()
        await self._put(key)

    async def _put(self, key: bytes) -> None:
        contexts = self._contexts_by_key
        self._keys_in_flight.add(key)
        try:
            if key not in contexts:
                got = await self._bucket.get(key)
                contexts[key] = got.context or None
                self._last_sent_by_key[key] = max(self._last_sent_by_key.get(key, 0), newest_sequence_number(got))
            number = self._last_sent_by_key[key] = self._last_sent_by_key.get(key, 0) + 1
            value = number.to_bytes(SEQUENCE_NUMBER_BYTES, "big") + self._value
            contexts[key] = await self._bucket.put(key, value, contexts[key])
            self._last_acked_by_key[key] = number
        except QuorateError:
            contexts.pop(key, None)
            raise
        finally:
            self._keys_in_flight.discard(key)

    async def _get_any(self) -> None:
        key = self._next_key()
        floor = self._last_acked_by_key.get(key, 0)
        found = newest_sequence_number(await self._bucket.get(key))
        if found < floor:
            raise StaleRead(
                f"{key!r} returned the value of put {found}, but the later put {floor} was acknowledged before the "
                "get began"
            )


def newest_sequence_number(got: Any) -> int:
    """Return the highest sequence number among the siblings that a get returned, or 0 if it found none."""
    return max((int.from_bytes(sibling.data[:SEQUENCE_NUMBER_BYTES], "big") for sibling in got.siblings), default=0)
