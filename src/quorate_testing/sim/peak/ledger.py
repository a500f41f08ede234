"""Records what clients know about their writes, and compares that with the stored values at the end.

Every write adds one to something: a counter, the siblings of a new key, or the copies of a job in a list. So each final
count must lie between the acknowledged writes, and those plus the writes whose outcome is unknown.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Literal

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Violation

Store = Literal["strings", "siblings", "items", "jobs"]
"""Where a key is stored, which decides how it is read at the end."""


class Write:
    """One write, which may have several attempts if the protocol promises to apply them once."""

    def __init__(self) -> None:
        self.outcome = FAILED

    def record(self, outcome: str) -> None:
        if outcome != FAILED and self.outcome != OK:
            self.outcome = outcome


class Ledger:
    def __init__(self) -> None:
        self.writes: defaultdict[Store, dict[str, list[Write]]] = defaultdict(dict)
        self.pairs: dict[tuple[str, str], None] = {}
        """Counters that are only incremented together, in one MULTI."""
        self.violations: list[Violation] = []

    def add(self, store: Store, *keys: str) -> Write:
        write = Write()
        for key in keys:
            self.writes[store].setdefault(key, []).append(write)
        return write

    def report(self, check: str, message: str) -> None:
        self.violations.append(Violation(check, message))

    def audit(self, store: Store, counts: Mapping[str, int]) -> None:
        for key, writes in self.writes[store].items():
            outcomes = Counter([write.outcome for write in writes])
            found = counts.get(key, 0)
            if not outcomes[OK] <= found <= outcomes[OK] + outcomes[UNKNOWN]:
                check = "lost" if found < outcomes[OK] else "once"
                self.report(check, f"{key} was written {found} times, but its writes ended as {dict(outcomes)}")
        for first, second in self.pairs if store == "strings" else ():
            if counts[first] != counts[second]:
                self.report("atomic", f"{first} is {counts[first]}, but {second} is {counts[second]}")
