"""What the workloads need of a cluster, whether it is simulated or real."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, NamedTuple, Protocol

Words = Sequence[str]
Connection = Callable[[Sequence[Words]], Awaitable[list[Any]]]
"""Sends a pipeline of Redis commands, and returns their replies."""


class Shape(NamedTuple):
    hosts: int
    workers: int

    @property
    def members(self) -> int:
        return self.hosts * self.workers

    def __str__(self) -> str:
        return f"{self.hosts}x{self.workers}"


def parse_shapes(text: str) -> list[Shape]:
    return [Shape(*map(int, shape.split("x"))) for shape in text.split(",")]


class Hosts(Protocol):
    shape: Shape
    base_port: int
    """The members are numbered from 1, and each serves Redis clients on this port plus its number."""

    def connect(self, member: int) -> Connection: ...

    async def call_dynamodb(self, member: int, operation: str, body: dict[str, Any]) -> dict[str, Any]: ...

    def run(self, *clients: Coroutine[Any, Any, Any]) -> None:
        """Run `clients` to their ends."""

    def wait(self, duration_ms: float) -> None: ...
