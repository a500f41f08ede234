"""Stores the results of one make target, one line each.

pytest's own cache cannot serve here: it lists only failures, and is written only at the end of a run.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

import msgspec

Outcome = Literal["passed", "failed", "skipped", "interrupted"]
WHOLE_TARGET: Final = "make"
"""The name of the results that describe a run of the target. The others have pytest's id of a test."""


class Result(msgspec.Struct, omit_defaults=True):
    name: str
    outcome: Outcome
    seconds: float = 0
    reason: str = ""


class Journal:
    def __init__(self, path: Path) -> None:
        self.path = path

    def append(self, result: Result) -> None:
        # The line break comes first, to end a line that a crash has cut off.
        with self.path.open("ab") as file:
            file.write(b"\n" + msgspec.json.encode(result))

    def read(self) -> list[Result]:
        """Return the results of all attempts, oldest first."""
        results = []
        for line in self.path.read_bytes().splitlines() if self.path.exists() else ():
            with suppress(ValueError):
                results.append(msgspec.json.decode(line, type=Result))
        return results

    def latest(self) -> dict[str, Result]:
        return {result.name: result for result in self.read()}

    def passed_names(self) -> set[str]:
        return {name for name, result in self.latest().items() if result.outcome == "passed"}
