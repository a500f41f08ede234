"""The order of one connection's commands on the same key.

Redis executes the commands of a connection one after the other. Here they run at the same time, and many take several
steps: DEL reads the key and then writes it. So a command waits for every earlier one that names a key in common, unless
both only read, or both add different members to a collection.

Each key that several commands want has a lane. A command enters the lanes of all its keys when it arrives, and runs
when it is at the front of each. Commands enter all lanes in the order of their arrival, so no two wait for each other.
Most commands are alone on their key, and need no lane.

When plain SETs of one user wait behind each other, only the last of them runs: it replaces what the others would have
put, and nothing reads between them. So many SETs of one key take no longer than two.

Rejected:
- to stop at the first command that has to wait: a pipeline of SET and EXPIRE over many keys would wait at each;
- to run plain SETs at the same time: an overloaded node refuses the first, takes the second, and the first is then
  coordinated by another node, where it replaces the second.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.node.users.users import NOTHING

if TYPE_CHECKING:
    from quorate.api.resp.pending_replies import PendingReply

NO_KEYS: Final = 0
READS: Final = 1
SETS: Final = 2
"""SET with a value and nothing else: replaces whatever the key holds, and nothing is wrong with it."""
CHANGES: Final = 3
"""Everything else that writes."""
MEMBERS: Final = 4
"""The first of several kinds. Commands of one such kind change single members of a collection, in the same way, so that
it does not matter which comes first unless they name the same member."""
NO_MEMBERS: Final[frozenset[bytes]] = frozenset()


class Ticket:
    """A command that runs or waits."""

    __slots__ = (
        "account",
        "answered",
        "held_bytes",
        "kind",
        "lacking",
        "members",
        "more_requests",
        "names",
        "place",
        "replaced",
        "runs_alone",
        "start",
    )

    def __init__(self, kind: int, names: list[bytes], members: frozenset[bytes] = NO_MEMBERS) -> None:
        self.kind = kind
        self.names = names
        """Each key once."""
        self.members = members
        """Those that it changes, if it is of such a kind."""
        self.account = NOTHING
        """The user who sent the command. A SET never replaces that of another user."""
        self.runs_alone = False
        """It reads or changes all keys: it waits for all earlier commands, and later ones wait for it."""
        self.lacking = 0
        """Lanes in which others are in front."""
        self.start: Callable[[], None] | None = None
        """Starts a command that had to wait."""
        self.replaced: Ticket | None = None
        """The SET before this one, which did not run: what becomes of this one becomes of both."""
        self.place: PendingReply | None = None
        """Where the reply belongs, if the command had to wait."""
        self.held_bytes = 0
        """What the ticket counts for in its connection's `held_bytes`."""
        self.more_requests = 0
        """What it counts for in its connection's `in_flight`, beside the one of its pending reply."""
        self.answered: Callable[[bytes], None] | None = None
        """Called with the reply."""


class Lane:
    """The commands on one key: those at the front, which run together, and those behind them."""

    __slots__ = ("behind", "front", "kind", "members")

    def __init__(self, kind: int, members: frozenset[bytes] = NO_MEMBERS) -> None:
        self.kind = kind
        """Of those at the front."""
        self.members = set(members)
        """Of all at the front."""
        self.front = 1
        self.behind: deque[Ticket] | None = None

    def takes(self, ticket: Ticket) -> bool:
        """May this command run beside those at the front?"""
        kind = self.kind
        if kind != ticket.kind or kind in (SETS, CHANGES):
            return False
        return kind == READS or self.members.isdisjoint(ticket.members)


class KeyOrder:
    """The lanes of one connection."""

    __slots__ = ("_lanes", "_ready", "_starting", "alone")

    def __init__(self) -> None:
        self.alone: dict[bytes, PendingReply] = {}
        """Keys that one command uses and no other wants."""
        self._lanes: dict[bytes, Lane] = {}
        self._ready: deque[Ticket] = deque()
        self._starting = False

    def names(self) -> list[bytes]:
        """All keys in use."""
        return [*self.alone, *self._lanes]

    def free(self, name: bytes) -> bool:
        """Does no command use this key?"""
        return name not in self.alone and name not in self._lanes

    def enter(self, ticket: Ticket) -> bool:
        """May this command run now? If not, its `start` is called when it may, unless a later SET replaces it."""
        lanes = self._lanes
        for name in ticket.names:
            if name in self.alone:
                self._make_lane(name)
            lane = lanes.get(name)
            if lane is None:
                lanes[name] = Lane(ticket.kind, ticket.members)
            elif lane.behind is None and lane.takes(ticket):
                lane.front += 1
                lane.members |= ticket.members
            else:
                if lane.behind is None:
                    lane.behind = deque()
                lane.behind.append(ticket)
                ticket.lacking += 1
        return ticket.lacking == 0

    def leave(self, ticket: Ticket) -> None:
        """This command has been answered: start those that waited for it alone."""
        lanes = self._lanes
        for name in ticket.names:
            lane = lanes.get(name)
            if lane is None:
                continue  # All were dropped.
            lane.front -= 1
            lane.members -= ticket.members
            if lane.front:
                continue
            if lane.behind is None:
                del lanes[name]
            else:
                self._move_up(lane, lane.behind)
        if self._ready and not self._starting:
            self._start_ready()

    def drop(self) -> None:
        """Start nothing that waits."""
        self.alone.clear()
        self._lanes.clear()
        self._ready.clear()

    def _make_lane(self, name: bytes) -> None:
        """For a command that was alone."""
        pending = self.alone.pop(name)
        pending.key = None
        pending.ticket = Ticket(pending.kind, [name])
        # Which members it changes was not kept.
        self._lanes[name] = Lane(min(pending.kind, CHANGES))

    def _move_up(self, lane: Lane, behind: deque[Ticket]) -> None:
        ticket = behind.popleft()
        kind = lane.kind = ticket.kind
        while behind and kind == SETS and behind[0].kind == SETS and behind[0].account is ticket.account:
            behind[0].replaced = ticket
            ticket = behind.popleft()
        self._admit(lane, ticket)
        while behind and lane.takes(behind[0]):
            self._admit(lane, behind.popleft())
        if not behind:
            lane.behind = None

    def _admit(self, lane: Lane, ticket: Ticket) -> None:
        lane.front += 1
        lane.members |= ticket.members
        ticket.lacking -= 1
        if not ticket.lacking:
            self._ready.append(ticket)

    def _start_ready(self) -> None:
        """A loop, not recursion: commands may be answered as they start."""
        self._starting = True
        try:
            while self._ready:
                start = self._ready.popleft().start
                assert start is not None, "a command that waits can be started"
                start()
        finally:
            self._starting = False
