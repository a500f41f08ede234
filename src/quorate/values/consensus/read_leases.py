"""The *read lease*, under which a group's leader serves reads without a round (the bucket property `read_lease`).

A voter that accepts a leader's message *grants* a lease: it helps no other leader for `GRANT_MS`
(`replica.consensus.lease_grants`). The leader counts from before it sent that message, so its lease ends first:

      0 ms   n1 begins a round
      1 ms   n2 accepts, which makes a majority
     40 ms   n1 is cut off, and still serves reads. n3 wants to lead, but n2 holds back its promise
    100 ms   n1 stops serving reads
    111 ms   n2 sends its promise, and n3 begins to write

Every round that carries a reply renews the lease, and nothing else does, so an idle group sends nothing.

This assumes that clocks' rates differ by less than 10%. Their times may differ freely. If the assumption fails, a read
can be stale. Writes, conditions and locks stay correct, because they always take a round.

Rejected alternatives:
- Every new leader waits. That would delay each flush while a replica is down, and each takeover from a silent leader.
- Leases for followers. Each write would have to wait for all of them.
"""

from typing import Final

from quorate.base.ports import Clock
from quorate.dynamo.ring.buckets import BucketProperties

LEASE_MS: Final = 100
GRANT_MS: Final = 110
"""All members must agree on both durations, so a change needs a feature level."""


class ReadLease:
    """A lease that begins now. It counts only once a majority has answered the round that begins with it."""

    def __init__(self, clock: Clock) -> None:
        """`clock` must be the machine's own, which hides no jump."""
        self._clock = clock
        self.ends_ms = clock.monotonic_ms() + LEASE_MS
        self._began_wall_ms = clock.wall_ms()

    def is_valid(self) -> bool:
        """Checks the wall clock too, because the monotonic clock may stop while a machine is suspended."""
        clock = self._clock
        return clock.monotonic_ms() < self.ends_ms and 0 <= clock.wall_ms() - self._began_wall_ms < LEASE_MS


def r_without_lease(properties: BucketProperties) -> int:
    """Return the `r` for a get that must not depend on clocks. A get that names its `r` uses no lease.

    If a majority needs all replicas, a lease is safe with any clocks, because its holder must vote for its successor.
    """
    return properties.r if properties.read_lease is True and properties.r < properties.n else 0
