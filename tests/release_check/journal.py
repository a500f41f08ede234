"""Stores the results of one make target, one line each.

pytest's own cache cannot serve here: it lists only failures, and is written only at the end of a run.

Each result has the digest of its test file, and counts only while that file is unchanged. No test file imports another,
so mending one does not repeat the hours of all others. The journal's name has the digest of the remaining files.
"""

from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, Literal

import msgspec

Outcome = Literal["passed", "failed", "skipped", "interrupted"]
WHOLE_TARGET: Final = "make"
"""The name of the results that describe a run of the target. The others have pytest's id of a test."""
TEST_FILES: Final = "tests/**/test_*.py"


class Result(msgspec.Struct, omit_defaults=True):
    name: str
    outcome: Outcome
    seconds: float = 0
    reason: str = ""
    digest: str = ""
    """The digest of the test's file or, for `WHOLE_TARGET`, of all test files."""


class Journal:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._digests = {str(file): _digest(file.read_bytes()) for file in sorted(Path().glob(TEST_FILES))}
        self._digests[WHOLE_TARGET] = _digest(repr(self._digests).encode())

    def append(self, result: Result) -> None:
        result.digest = self._current_digest(result)
        # The line break comes first, to end a line that a crash has cut off.
        with self.path.open("ab") as file:
            file.write(b"\n" + msgspec.json.encode(result))

    def read(self) -> list[Result]:
        """Return the results of all attempts that still count, oldest first."""
        results = []
        for line in self.path.read_bytes().splitlines() if self.path.exists() else ():
            with suppress(ValueError):
                results.append(msgspec.json.decode(line, type=Result))
        for result in results:
            if result.name == WHOLE_TARGET and result.digest != self._current_digest(result):
                result.outcome = "interrupted"
                result.reason = "test files have changed"
        return [one for one in results if one.name == WHOLE_TARGET or one.digest == self._current_digest(one)]

    def latest(self) -> dict[str, Result]:
        return {result.name: result for result in self.read()}

    def passed_names(self) -> set[str]:
        return {name for name, result in self.latest().items() if result.outcome == "passed"}

    def _current_digest(self, result: Result) -> str:
        return self._digests.get(result.name.partition("::")[0], "")


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:16]
