"""The read leases that this voter has granted (`values.consensus.read_leases`).

A grant outlives its ring version, because a leader that is cut off does not learn of the next one. That also covers
keys that move: their former group must elect a leader before their new group serves them.

Grants are not stored. After a start, a voter assumes that it has just granted a lease to an unknown leader.
"""

from collections.abc import Container
from typing import Final

from quorate.base.ports import Clock
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.metadata.view import NodeView
from quorate.values.consensus.read_leases import GRANT_MS
from quorate.values.consensus.record_types import NO_BALLOT, Ballot

_NO_WAIT_MS: Final = float("-inf")


class _Grant:
    def __init__(self, term: Ballot, ends_ms: float) -> None:
        self.term = term
        self.ends_ms = ends_ms


class LeaseGrants:
    """Keeps the latest grant in each group. An earlier one has ended, or the latest leader could not have begun."""

    def __init__(self, clock: Clock, view: NodeView) -> None:
        self._clock = clock
        self._view = view
        self._grants: dict[tuple[int, ...], _Grant] = {}
        self._before_start = _Grant(NO_BALLOT, clock.monotonic_ms() + GRANT_MS)
        self._ring_version = -1
        self._are_on = False
        self._has_outdated_grant = False
        """True if a lease began before a bucket's contents were last replaced."""

    def are_on(self) -> bool:
        """True if any bucket uses leases. A leader and its voters agree on this, because they have the same ring."""
        self._follow_ring()
        return self._are_on

    def _follow_ring(self) -> None:
        view = self._view
        if self._ring_version == view.version:
            return
        self._ring_version = view.version
        buckets = [view.bucket(DEFAULTS), *view.named().values()]
        self._are_on = any(one.uses_consensus and one.properties.read_lease is True for one in buckets)
        self._drop_ended()

    def _drop_ended(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self._grants = {voters: grant for voters, grant in self._grants.items() if grant.ends_ms > now_ms}
        replaced = self._view.bucket_epochs.changed
        self._has_outdated_grant = any(grant.term.ring_version < replaced for grant in self._grants.values())

    def grant(self, voters: tuple[int, ...], term: Ballot) -> None:
        if self.are_on():
            self._grants[voters] = _Grant(term, self._clock.monotonic_ms() + GRANT_MS)

    def binds_until_ms(self, voters: tuple[int, ...], resigned: Container[int]) -> float:
        """The time from which this voter may help a new leader. The members in `resigned` have ended their terms."""
        grant = self._grants.get(voters, self._before_start if self.are_on() else None)
        return _NO_WAIT_MS if grant is None or grant.term.proposer in resigned else grant.ends_ms

    def may_serve_replaced_keys(self) -> bool:
        """True if a leader may still read the keys from before a flush or rollback. This voter must not show the new
        contents yet, so reads go through a new leader, which waits for that lease."""
        if not self._grants:
            return False
        self._follow_ring()
        if self._has_outdated_grant:
            self._drop_ended()
        return self._has_outdated_grant
