"""The peers that a transport may be connected to: the members and, temporarily, two other kinds of node.

- A *guest* has a higher member number than any that this node knows, so it must have joined in a newer ring. It is
  admitted until a ring confirms or contradicts its identity.
- A *lingering* peer has left the cluster, but may still have data to hand over.

All other peers are refused, and former members are told that they were removed.
"""

from collections.abc import Collection, Sequence

from quorate.base.limits import MEMBERS_MAX
from quorate.base.members import Departed, Member
from quorate.base.ranges import NUMBER_MAX


class Roster:
    """Tracks which peers may connect to the node with member number `own_number`, which is itself not listed."""

    def __init__(self, own_number: int) -> None:
        self.members: dict[int, Member] = {}
        self.departed: tuple[Departed, ...] = ()
        self.changes = 0
        """Counts the calls of `change`, so that a caller can detect a nested one."""
        self.own: Member | None = None
        """This node's own entry in the ring, or None if it is not a member."""
        self._own_number = own_number
        self._guests: dict[int, Member] = {}
        """The admitted peers that have joined in a newer ring than this node's, by member number."""
        self._lingering_peers: dict[int, Member] = {}
        self._departed_ids: set[str] = set()
        self._highest_member_number = own_number

    def change(self, members: Sequence[Member], departed: Sequence[Departed], lingering: Sequence[int]) -> list[int]:
        """Replace the lists of members, departed members and lingering peers (`Transport.set_members`). Returns the
        numbers of the peers that are no longer admitted."""
        before = {**self._lingering_peers, **self._guests, **self.members}
        guests = self._guests
        self.changes += 1
        self.own = next((member for member in members if member.number == self._own_number), None)
        self.members = {member.number: member for member in members if member.number != self._own_number}
        self.departed, self._departed_ids = tuple(departed), {gone.id for gone in departed}
        self._highest_member_number = max(self._own_number, 0, *self.members, *(gone.number for gone in departed))
        self._guests = {}
        self._lingering_peers = {
            gone.number: known
            if (known := before.get(gone.number)) and known.id == gone.id
            else _departed_placeholder(gone)
            for gone in departed
            if gone.number in lingering and gone.number not in self.members
        }
        dropped = []
        for number, peer in before.items():
            member = self.members.get(number) or self._lingering_peers.get(number)
            if member is not None and member.id == peer.id:
                continue
            if number in guests and self._is_newcomer(peer):
                self._guests[number] = peer
            else:
                dropped.append(number)
        return dropped

    @property
    def expected_members(self) -> dict[int, Member]:
        """The peers whose identity is known: the members, and former members that may still hand over data."""
        return {**self._lingering_peers, **self.members}

    @property
    def removed(self) -> list[Departed]:
        """The former members that may no longer connect. The handshake informs them of their removal."""
        return [gone for gone in self.departed if gone.number not in self._lingering_peers]

    def admits(self, peer: Member) -> bool:
        """True if the authenticated `peer` may be connected."""
        member = self.expected_members.get(peer.number)
        if member is not None:
            return member.id == peer.id
        return self._is_newcomer(peer) and (peer.number in self._guests or len(self._guests) < MEMBERS_MAX)

    def add_guest(self, peer: Member) -> None:
        assert self.admits(peer)
        if peer.number not in self.expected_members:
            self._guests[peer.number] = peer

    def forget_guest(self, number: int) -> None:
        """Forget `number` if it was only a guest, because its connection has ended."""
        self._guests.pop(number, None)

    def peer(self, number: int) -> Member | None:
        return self.members.get(number) or self._guests.get(number) or self._lingering_peers.get(number)

    def is_far(self, number: int) -> bool:
        """True if this member is in another region than this node."""
        member = self.members.get(number)
        return member is not None and self.own is not None and member.region != self.own.region

    def _is_newcomer(self, peer: Member) -> bool:
        """True if `peer` must have joined in a newer ring than this node's."""
        return self._highest_member_number < peer.number <= NUMBER_MAX and peer.id not in self._departed_ids


def _departed_placeholder(gone: Departed) -> Member:
    """Return a placeholder for a former member of which only the number and the id are known."""
    return Member(gone.number, gone.id, f"member {gone.number}", "", "", 1, "", "", "")


class SeedAddresses:
    """Helps to find the members after all their addresses have changed. The operator lists the new `addresses`, without
    saying which member has which.

    Every second attempt to reach a member tries one of these addresses. If a different member answers, the address is
    remembered for that member. That member's identity need not be authenticated at this point, because the next
    handshake verifies it.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self._last_addresses: dict[int, str] = {}

    def saw(self, number: int, address: str) -> None:
        """Remember the latest address of the member `number`."""
        self._last_addresses[number] = address

    def next(self, number: int, failures: int, taken: Collection[str]) -> str:
        """Return the address at which to try member `number` after this many `failures`, or "" for its address in the
        ring.

        `taken` are the addresses that need no search, such as those of connected members.
        """
        seen = self._last_addresses.pop(number, "")
        if seen or not failures % 2:
            return seen
        places = [address for address in self.addresses if address not in taken]
        return places[(number + failures // 2) % len(places)] if places else ""
