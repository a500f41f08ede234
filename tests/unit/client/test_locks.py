"""The client's locks, against a fake bucket that loses replies."""

from typing import Any

import pytest

from quorate.base.errors import ConditionNotMet, LockNotHeld, OutcomeUnknown, Unavailable
from quorate.client import asynchronous_locks
from quorate.client.synchronous import Lock
from quorate.client.values import Got
from quorate.dynamo.versions.record import Context
from quorate.values.versions.context_tokens import encode_context


class OneKeyBucket:
    """A bucket with one key. The next `replies_to_lose` writes are applied but not answered."""

    def __init__(self) -> None:
        self.write_count = 0
        self.value: str | None = None
        self.replies_to_lose = 0
        self.received_conditions: list[dict[str, Any]] = []

    @property
    def context(self) -> str:
        return encode_context(Context({1: self.write_count}, self.write_count, 1))

    async def put(self, name: str, value: str, ttl: int, **condition: Any) -> str:
        return self._write(value, condition)

    async def delete(self, name: str, **condition: Any) -> str:
        return self._write(None, condition)

    def _write(self, value: str | None, condition: dict[str, Any]) -> str:
        self.received_conditions.append(condition)
        met = self.value is None if "if_absent" in condition else condition["if_context"] == self.context
        if not met:
            rows = [] if self.value is None else [[self.value.encode(), b"text/plain", 0, 0]]
            raise ConditionNotMet("", Got(self.context, rows))
        self.write_count += 1
        self.value = value
        if self.replies_to_lose:
            self.replies_to_lose -= 1
            raise OutcomeUnknown("no answer")
        return self.context


def make_lock(bucket: OneKeyBucket, timeout: float) -> Lock:
    async def no_pause(seconds: float) -> None:
        pass

    return Lock(asynchronous_locks.Lock(bucket, no_pause, "job", 10, timeout))


def test_a_lock_recognises_its_own_write_when_it_retries_after_a_lost_reply() -> None:
    bucket = OneKeyBucket()
    lock = make_lock(bucket, timeout=5)
    bucket.replies_to_lose = 1
    with lock:
        assert [list(condition) for condition in bucket.received_conditions] == [
            ["if_absent"],
            ["if_absent"],
            ["if_context"],
        ]
        assert lock.token == bucket.write_count == 2
        bucket.replies_to_lose = 1
        with pytest.raises(OutcomeUnknown):
            lock.extend()
    assert bucket.value is None
    bucket.replies_to_lose = 1
    with pytest.raises(OutcomeUnknown):
        make_lock(bucket, timeout=0).acquire()
    with pytest.raises(LockNotHeld):
        make_lock(bucket, timeout=0).acquire()


def test_leaving_a_with_block_gives_up_the_lock_without_an_error_if_its_release_fails() -> None:
    class Away(OneKeyBucket):
        async def delete(self, name: str, **condition: Any) -> str:
            raise Unavailable("no majority")

    lock = make_lock(Away(), timeout=0)
    with lock:
        with pytest.raises(Unavailable):
            lock.release()
        assert lock.token
    assert not lock.token


def test_a_lock_whose_acquisition_took_longer_than_its_ttl_is_acquired_again(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = [0.0, 0.0, 11.0]
    monkeypatch.setattr(
        "quorate.client.asynchronous_locks.monotonic", lambda: now_s.pop(0) if len(now_s) > 1 else now_s[0]
    )
    bucket = OneKeyBucket()
    assert make_lock(bucket, timeout=30).acquire() == 2
    assert list(bucket.received_conditions[1]) == ["if_context"]
