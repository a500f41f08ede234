"""Replaces all keys of a bucket in one step, for `bucket load` and `restore --replace`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link

_COMMIT_PATIENCE_MS: Final = 300_000
"""How long to retry the swap. It can take minutes, because other regions may still be receiving the data."""

force_option = click.option(
    "--force",
    is_flag=True,
    help="Go ahead even if unreachable members could acknowledge writes, and lose them.",
)


@contextmanager
def replacing(bucket: bytes, node: str, password: str | None, force: bool = False) -> Iterator[int]:
    """Yield the id of a new, empty epoch of `bucket`. It becomes live if the block succeeds, and is dropped otherwise.

    An empty `bucket` stands for all buckets.
    """

    def step(action: str, *arguments: int, patience_ms: float | None = None) -> Any:
        with Link(node, password, patience_ms=patience_ms) as link:
            return link.document("KV.SWAP", action, bucket, *arguments, *["FORCE"] * force, write=True)

    staged = step("STAGE")["staged"]
    try:
        yield staged
    except BaseException:
        with suppress(QuorateError):  # If this cleanup fails, the next load drops the staged epoch.
            step("CANCEL", staged)
        raise
    warn_of_unreached(step("COMMIT", staged, patience_ms=_COMMIT_PATIENCE_MS))


def warn_of_unreached(decision: dict[str, Any]) -> None:
    if names := ", ".join(decision.get("unreached", ())):
        click.echo(
            f"warning: not reached: {names}. A node that is cut off shows the old keys until it reconnects",
            err=True,
        )
