"""One voter's copy of a *tail*: the recent entries of a replica group's log. This module does no IO.

Entries are numbered from 1, and each carries the term of the leader that made it. A term begins with an empty entry.
So, as in Raft, two tails that share an entry share all before it, and among the tails of any majority, the one with the
highest last ballot has every decided entry. Four positions advance along a tail:

    floor ≤ applied ≤ stable ≤ end

Entries up to the *floor* are dropped, and those up to `applied` are in this voter's storage. Those up to `stable` may
be applied: they are decided, and a majority has synced the ones that need it.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from quorate.net.codec import weigh_entries
from quorate.replica.consensus.messages import TERM_ENDS_MAX, Entry
from quorate.replica.consensus.outbox import Outbox, Outgoing
from quorate.values.consensus.record_types import NO_BALLOT, Ballot

LARGE_ENTRY_KEYS: Final = 1_536
"""An entry with more records than this is *large*: storing them all together would block the event loop."""


class EntryFate(Enum):
    """What has become of a log entry whose leader lost its leadership before the entry was decided."""

    OPEN = 0
    DECIDED = 1
    LOST = 2
    UNKNOWN = 3


def is_same_term(one: Ballot, other: Ballot) -> bool:
    return one.round == other.round and one.ring_version == other.ring_version and one.proposer == other.proposer


def ballot_for_entry(term: Ballot, number: int) -> Ballot:
    return Ballot(term.ring_version, term.round, term.proposer, number)


class EarlyWrites:
    """Tracks the decided records that a voter writes to storage early, a few at a time, so that applying their log
    entries later is quick."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the last log entry whose records have been added to `waiting` or `stored`."""
        self.waiting: dict[bytes, bytes] = {}
        """The records that have yet to be stored. The newest comes first, so that `popitem` follows the order of the
        log."""
        self.stored: dict[bytes, bytes] = {}
        self.appended = 0
        """How many records were appended to the log since `TailStore.store_ahead` last stored any."""
        self.is_stepping = False
        """True while `TailStore.apply_in_steps` stores the `waiting` records."""


class Tail:
    """One voter's log of a replica group: the entries not yet dropped, and the highest promised term."""

    def __init__(self, voters: tuple[int, ...]) -> None:
        self.voters = voters
        self.name = b",".join([b"%d" % voter for voter in voters])
        self.promised = NO_BALLOT
        """The highest term that this voter knows. Its `proposer` is that term's leader."""
        self.floor = self.last = NO_BALLOT
        """`floor` is the ballot of the last entry that was dropped from the log, and `last` that of the newest
        entry."""
        self.entries: list[Entry] = []
        self.applied = self.stable = 0
        self.size_bytes = 0
        self.write_observers: list[Callable[[bytes], None]] = []
        """A leader tells each of them the storage key of every record that it adds to its next entry."""
        self.recent: dict[bytes, bytes] = {}
        """The latest record of each key in the entries that have not been applied to storage yet."""
        self.large_keys = 0
        """The number of records in the large entries that have not been applied yet."""
        self.term_ends: tuple[Ballot, ...] = ()
        """The ballot of the last entry of each recently finished term. These show whether an entry that is no longer in
        the log was decided or lost."""
        self.synced = NO_BALLOT
        self.synced_applied = 0
        """`synced` and `synced_applied` are the values that `last` and `applied` had at the last sync of the disk."""
        self.ahead = EarlyWrites()
        self.outbox = Outbox()

    def after(self, number: int) -> list[Entry]:
        """Return the entries that follow entry `number`."""
        return self.entries[number - self.floor.step :]

    def entry(self, number: int) -> Entry:
        return self.entries[number - self.floor.step - 1]

    def ballot_at(self, number: int) -> Ballot:
        """Return the ballot of entry `number`, which must be between `floor` and `last`, inclusive."""
        return self.floor if number == self.floor.step else self.entry(number).ballot

    def has(self, ballot: Ballot) -> bool:
        """True if this tail has the entry `ballot`. An entry that was dropped counts as present: it was decided, so
        every leader has the same entry."""
        number = ballot.step
        if number < self.floor.step:
            return ballot < self.floor
        return number <= self.last.step and self.ballot_at(number) == ballot

    def contradicts(self, ballot: Ballot) -> bool:
        """True if `ballot` conflicts with an entry that this tail has already dropped as decided. That happens if the
        group was abandoned, and later formed again."""
        return ballot.step <= self.floor.step and not self.has(ballot)

    def clear(self) -> None:
        """Restart the numbering of entries at 1. The tail must be empty."""
        self.floor = self.last = self.synced = NO_BALLOT
        self.applied = self.stable = self.synced_applied = 0
        self.term_ends, self.ahead = (), EarlyWrites()

    def append(self, entry: Entry) -> None:
        if not is_same_term(self.last, entry.ballot):
            self.term_ends = (*self.term_ends, self.last)[-TERM_ENDS_MAX:]
        self.entries.append(entry)
        if entry.publication is not None:
            self.outbox.entries.append(Outgoing(entry.ballot, entry.publication))
        self.last = entry.ballot
        self.size_bytes += weigh_entries([entry])
        self.recent.update(entry.records)
        self.ahead.appended += len(entry.records)
        if len(entry.records) > LARGE_ENTRY_KEYS:
            self.large_keys += len(entry.records)

    def cut_after(self, number: int) -> None:
        """Remove the entries after `number`, which a later term has replaced."""
        self.size_bytes -= weigh_entries(self.after(number))
        del self.entries[number - self.floor.step :]
        self.outbox.cut_after(number)
        self.last = self.ballot_at(number)
        self.term_ends = tuple([end for end in self.term_ends if end.step < number])
        self.stable = min(self.stable, number)
        self.set_applied(min(self.applied, number))

    def raise_floor(self, floor: Ballot) -> None:
        """Drop the entries up to `floor`, which may lie beyond the end."""
        count = floor.step - self.floor.step
        self.size_bytes -= weigh_entries(self.entries[:count])
        del self.entries[:count]
        self.outbox.drop_up_to(floor.step)
        self.floor, self.stable = floor, max(self.stable, floor.step)
        if not self.entries:
            self.last = floor
        if self.applied < floor.step:
            self.set_applied(floor.step)

    def set_applied(self, number: int) -> None:
        self.applied, self.ahead = number, EarlyWrites()
        self.recent = self.records(number, self.last.step)
        if self.large_keys:
            self.large_keys = sum(
                [len(one.records) for one in self.after(number) if len(one.records) > LARGE_ENTRY_KEYS]
            )

    def records(self, after: int, last: int) -> dict[bytes, bytes]:
        """The latest record of each key in the entries from `after` + 1 to `last`."""
        found: dict[bytes, bytes] = {}
        for entry in self.entries[after - self.floor.step : last - self.floor.step]:
            found.update(entry.records)
        return found

    def last_unapplied_with(self, is_wanted: Callable[[bytes, bytes], bool]) -> int:
        """The number of the last unapplied entry with a record for which `is_wanted(key, record)` holds, or 0. A key's
        earlier records count too, because its latest may never be decided."""
        for number in range(self.last.step, self.applied, -1):
            for key, body in self.entry(number).records.items():
                if is_wanted(key, body):
                    return number
        return 0

    def history_of(self, key: bytes, after: Ballot, before: Ballot) -> list[bytes]:
        """The records of `key` in the unapplied entries between two ballots, oldest first."""
        entries = self.after(self.applied)
        return [one.records[key] for one in entries if key in one.records and after < one.ballot < before]

    def last_known_decided(self, floor: Ballot) -> int:
        """Return the number of this tail's last entry that is certainly decided. Call this when the leader has dropped
        its entries up to `floor`, and this tail lacks the entry `floor`."""
        for entry in reversed(self.entries):
            if is_same_term(entry.ballot, floor):
                return max(self.stable, entry.ballot.step)
        return self.stable

    def fate_of(self, ballot: Ballot) -> EntryFate:
        """Return the outcome of an entry that this voter created as leader: decided, lost, still open, or unknown."""
        number = ballot.step
        if number <= self.floor.step:
            if is_same_term(self.floor, ballot):
                return EntryFate.DECIDED
            for end in self.term_ends:
                if is_same_term(end, ballot):
                    return EntryFate.DECIDED if number <= end.step else EntryFate.LOST
            return EntryFate.LOST if self.floor < ballot or number == self.floor.step else EntryFate.UNKNOWN
        if number <= self.stable:
            return EntryFate.DECIDED if self.ballot_at(number) == ballot else EntryFate.LOST
        return EntryFate.LOST if self.ballot_at(self.stable) > ballot else EntryFate.OPEN
