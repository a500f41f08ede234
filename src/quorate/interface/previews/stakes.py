"""A preview, and the check that its request would by now do nothing worse.

A preview's id lists its stakes. So a node keeps no state between a preview and its request, and any node can check one.
"""

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

import msgspec
from xxhash import xxh3_64_hexdigest

from quorate.base.plain_text import printable_line


class Stake(NamedTuple):
    """One consequence of a request."""

    text: str
    cause: object = None
    """Identifies it, if `text` has figures or names that change while clients write."""
    keys: int = 0
    """The number of keys that it costs."""
    is_loss: bool = True

    @property
    def digest(self) -> str:
        return xxh3_64_hexdigest(repr(self.text if self.cause is None else self.cause).encode())


class Preview(msgspec.Struct, frozen=True):
    """What commands would do. Nothing has been done yet."""

    id: str
    """Send this as `commit` with the same commands."""
    warnings: list[str]
    """What they would destroy or hide."""
    consequences: list[str]
    """What else to know, such as for how long they can be undone."""


def make_preview(stakes: Sequence[Stake], outdated_id: str = "") -> Preview:
    """The id sets no limit on a stake that has outgrown the preview `outdated_id`: a busy bucket never stops."""
    earlier = _limits_in(outdated_id)
    growing = {one.digest for one in stakes if one.keys > earlier.get(one.digest, inf)}
    growing |= {one.digest for one in stakes if earlier.get(one.digest) == inf}
    notes = [printable_line(one.text) for one in stakes if not one.is_loss]
    if growing:
        notes.append("Clients are still writing. This also applies to the keys that they add until you confirm")
    return Preview(
        ",".join(one.digest if one.digest in growing else f"{one.digest}:{one.keys}" for one in stakes),
        [printable_line(one.text) for one in stakes if one.is_loss],
        notes,
    )


def is_covered_by(preview_id: str, stakes: Sequence[Stake]) -> bool:
    """True if that preview has shown each of `stakes`, with at least as many keys."""
    limits = _limits_in(preview_id)
    return all(one.keys <= limits.get(one.digest, -1) for one in stakes)


def _limits_in(preview_id: str) -> dict[str, float]:
    parts = (part.partition(":") for part in preview_id.split(","))
    return {digest: float(keys) if keys.isdecimal() else inf for digest, _, keys in parts}
