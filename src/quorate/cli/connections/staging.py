"""Stages a bucket generation for `bucket load` and `restore --replace`, and swaps it in."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from quorate.cli.connections.link import Link
from quorate.core.errors import QuorateError


@contextmanager
def replacing(bucket: bytes, node: str, password: str | None) -> Iterator[int]:
    """Yield the id of an empty bucket generation. It becomes live if the block succeeds, and is dropped otherwise.

    An empty `bucket` stands for all buckets.
    """

    def step(action: str, *arguments: int) -> int:
        with Link(node, password) as link:
            staged: int = link.document("KV.SWAP", action, bucket, *arguments, write=True)["staged"]
            return staged

    staged = step("STAGE")
    try:
        yield staged
    except BaseException:
        with suppress(QuorateError):  # The next load drops it otherwise.
            step("CANCEL", staged)
        raise
    step("COMMIT", staged)
