"""Lists the entries of a tail that have something to publish (`node.consistent.groups.publications`)."""

from bisect import bisect_right
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from quorate.replica.consensus.messages import Entry, LoggedPublication
from quorate.values.consensus.record_types import Ballot

_ballot: Final = attrgetter("ballot")
_number: Final = attrgetter("ballot.step")


class Outgoing:
    def __init__(self, ballot: Ballot, publication: LoggedPublication) -> None:
        self.ballot = ballot
        self.publication = publication
        self.committed_ms: float | None = None
        """A monotonic time by which a majority had the entry, if this voter knows one."""


class Outbox:
    def __init__(self) -> None:
        self.entries: list[Outgoing] = []

    def between(self, after: Ballot, last: int) -> list[Outgoing]:
        return self.entries[bisect_right(self.entries, after, key=_ballot) : self._count_up_to(last)]

    def first_after(self, ballot: Ballot) -> Outgoing | None:
        at = bisect_right(self.entries, ballot, key=_ballot)
        return self.entries[at] if at < len(self.entries) else None

    def cut_after(self, number: int) -> None:
        del self.entries[self._count_up_to(number) :]

    def drop_up_to(self, number: int) -> None:
        del self.entries[: self._count_up_to(number)]

    def with_ages(self, entries: list[Entry], now_ms: float) -> list[Entry]:
        """Return entries of the tail as they are sent to another voter, whose clock differs."""
        return [entry if entry.publication is None else self._with_age(entry, now_ms) for entry in entries]

    def _with_age(self, entry: Entry, now_ms: float) -> Entry:
        one = self.entries[self._count_up_to(entry.ballot.step) - 1]
        if one.committed_ms is None:
            return entry
        return replace(entry, publication=replace(one.publication, age_ms=int(now_ms - one.committed_ms)))

    def _count_up_to(self, number: int) -> int:
        return bisect_right(self.entries, number, key=_number)
