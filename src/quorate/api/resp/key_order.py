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
"""A valid SET without options, which replaces whatever the key holds."""
CHANGES: Final = 3
"""Any other write."""
MEMBERS: Final = 4
"""The first of several kinds that change single members of a collection. Two commands of the same such kind commute
unless they name the same member."""
NO_MEMBERS: Final[frozenset[bytes]] = frozenset()


class Ticket:
    """A command's entry in the lanes of its keys."""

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
        """The command's keys, without duplicates."""
        self.members = members
        """The members that the command changes, if its kind is `MEMBERS` or above."""
        self.account = NOTHING
        """The user who sent the command. A SET never replaces that of another user."""
        self.runs_alone = False
        """True for a command on all keys. It waits for all earlier commands, and later ones wait for it."""
        self.lacking = 0
        """The number of lanes in which the command is still waiting."""
        self.start: Callable[[], None] | None = None
        """Starts a command that had to wait."""
        self.replaced: Ticket | None = None
        """The preceding SET that this one made redundant. It does not run, and gets the same reply."""
        self.place: PendingReply | None = None
        """The reserved place of the reply, if the command had to wait."""
        self.held_bytes = 0
        """The command's share of its connection's `held_bytes`."""
        self.more_requests = 0
        """The command's share of its connection's `in_flight`, beyond the one for its pending reply."""
        self.answered: Callable[[bytes], None] | None = None
        """Called with the reply."""


class Lane:
    """The commands on one key: those at the front run concurrently, and the others wait behind them."""

    __slots__ = ("behind", "front", "kind", "members")

    def __init__(self, kind: int, members: frozenset[bytes] = NO_MEMBERS) -> None:
        self.kind = kind
        """The kind of the commands at the front."""
        self.members = set(members)
        """The members that the commands at the front change."""
        self.front = 1
        self.behind: deque[Ticket] | None = None

    def takes(self, ticket: Ticket) -> bool:
        """True if the command may run concurrently with those at the front."""
        kind = self.kind
        if kind != ticket.kind or kind in (SETS, CHANGES):
            return False
        return kind == READS or self.members.isdisjoint(ticket.members)


class KeyOrder:
    """The lanes of one connection."""

    __slots__ = ("_lanes", "_ready", "_starting", "alone")

    def __init__(self) -> None:
        self.alone: dict[bytes, PendingReply] = {}
        """Keys that a single command is using. They need no lane until a second command arrives."""
        self._lanes: dict[bytes, Lane] = {}
        self._ready: deque[Ticket] = deque()
        self._starting = False

    def names(self) -> list[bytes]:
        """Return all keys that running or waiting commands use."""
        return [*self.alone, *self._lanes]

    def free(self, name: bytes) -> bool:
        """True if no command uses this key."""
        return name not in self.alone and name not in self._lanes

    def enter(self, ticket: Ticket) -> bool:
        """Add a command, and return True if it may run now. Otherwise its `start` is called later, unless a SET
        replaces it."""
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
        """Remove a finished command, and start those that waited only for it."""
        lanes = self._lanes
        for name in ticket.names:
            lane = lanes.get(name)
            if lane is None:
                continue  # The connection was lost, and `drop` has cleared the lanes.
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
        """Discard all waiting commands."""
        self.alone.clear()
        self._lanes.clear()
        self._ready.clear()

    def _make_lane(self, name: bytes) -> None:
        """Create a lane for a key whose command has been alone on it so far."""
        pending = self.alone.pop(name)
        pending.key = None
        pending.ticket = Ticket(pending.kind, [name])
        # The command's members were not recorded, so it counts as a general write.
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
        """Start the commands that are ready. This loops instead of recursing, since a command may finish as it
        starts."""
        self._starting = True
        try:
            while self._ready:
                start = self._ready.popleft().start
                assert start is not None, "a command that waits can be started"
                start()
        finally:
            self._starting = False
