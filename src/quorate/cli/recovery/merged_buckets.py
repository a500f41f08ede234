"""The buckets that `restore --merge` leaves out.

Later deletes win in a merge. A bucket that was deleted or replaced as a whole has no tombstones to say so, and a merge
would bring its old keys back, or mix them with a newer load. A read-only bucket would refuse them, and stop the rest.
"""

from __future__ import annotations

from typing import Any, Final

import click

from quorate.core.plain_text import printable
from quorate.core.ring.metadata import ClusterMetadata

NAMES_SHOWN_MAX: Final = 20


class LeftOut:
    """`state` is a node's reply to `KV.RESTORE BEGIN`. `resumes`: the merge continues an interrupted restore."""

    def __init__(self, backed_up: ClusterMetadata, state: dict[str, Any], resumes: bool) -> None:
        self._table = backed_up.bucket_generations
        self._read_only = set(state.get("read_only", ()))
        compares = state.get("cluster_id") == backed_up.ring.cluster_id and not resumes
        self._live: dict[str, int] = state["live"] if compares else {}
        self.keys = 0
        self.reasons: dict[bytes, str] = {}

    def reason(self, source: bytes, target: bytes) -> str:
        """Why bucket `source` does not go to `target`; empty if it does."""
        name = target.hex()
        if name in self._read_only:
            return "it is read-only"
        if self._live and source == target and self._live.get(name, self._live[""]) != self._table.entry(source).live:
            return "it was deleted or replaced after the backup"
        return ""

    def skips(self, source: bytes, target: bytes) -> bool:
        """Call once for each record of bucket `source` that would go to `target`."""
        reason = self.reason(source, target)
        if not reason:
            return False
        self.keys += 1
        if len(self.reasons) < NAMES_SHOWN_MAX:
            self.reasons[target] = reason
        return True

    def report(self) -> None:
        for bucket, reason in self.reasons.items():
            click.echo(f"bucket {printable(bucket)} was left out: {reason}", err=True)
        if self.keys:
            advice = "To return a bucket to the backup, restore with --bucket BUCKET --replace"
            click.echo(f"{self.keys} keys were left out. {advice}", err=True)
