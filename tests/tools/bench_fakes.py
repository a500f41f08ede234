"""An in-memory bucket for benchmark loads, and a fake cluster that holds it."""

import asyncio
from typing import Any

from quorate.base.errors import OutcomeUnknown, Unavailable


class FakeSibling:
    def __init__(self, data: bytes) -> None:
        self.data = data


class FakeGetResult:
    def __init__(self, context: str, data: bytes | None) -> None:
        self.context = context
        self.siblings = [] if data is None else [FakeSibling(data)]

    def __bool__(self) -> bool:
        return bool(self.siblings)


class FakeBucket:
    """Stores one version of each key. A put with an outdated context is counted in `siblings`."""

    def __init__(self, fail_every: int = 0) -> None:
        self.versions: dict[bytes, int] = {}
        self.values: dict[bytes, bytes] = {}
        self.siblings = 0
        self.calls = 0
        self.gets = 0
        self.fail_every = fail_every
        self.conflicts = "siblings"

    async def properties(self) -> dict[str, Any]:
        return {"bucket": "any", "conflicts": self.conflicts}

    async def configure(self, conflicts: str) -> dict[str, Any]:
        self.conflicts = conflicts
        return await self.properties()

    async def get(self, key: bytes) -> Any:
        self.gets += 1
        await asyncio.sleep(0)
        return FakeGetResult(str(self.versions.get(key, "")), self.values.get(key))

    async def put(self, key: bytes, value: Any, context: Any = None) -> str:
        self.calls += 1
        number = self.calls
        await asyncio.sleep(0)
        if context is not None and context != str(self.versions.get(key, "")):
            self.siblings += 1
        self.versions[key] = self.versions.get(key, 0) + 1
        self.values[key] = value
        if self.fail_every and number % self.fail_every == 0:
            raise OutcomeUnknown("lost") if number % 2 else Unavailable("down")
        return str(self.versions[key])


class FakeCluster:
    """Replaces `connect`. Its buckets outlive the connection."""

    def __init__(self) -> None:
        self.buckets: dict[bytes, FakeBucket] = {}

    def __call__(self, node: str, password: str | None, timeout_ms: float, ssl: object = None) -> FakeCluster:
        return self

    async def __aenter__(self) -> FakeCluster:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    def bucket(self, name: bytes) -> FakeBucket:
        return self.buckets.setdefault(name, FakeBucket())
