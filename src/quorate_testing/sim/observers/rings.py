"""The rings of a simulated cluster, as its nodes come to go by them: which is the newest, and who counts by which.

What is judged while memberships change is judged by more than one ring, since a coordinator may go by an older one than
the newest: a copy that was counted under any ring of late counts (`all_replicas`), but only copies on members that stay
are relied on when a fault asks whether it may take a disk (`staying`).

It checks on the way what nodes must never do: go by two rings of one version, or by an older one again.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import product

import msgspec

from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.metadata.contents import ClusterMetadata, of_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.joint import JointPlacement, JointPlacements
from quorate.metadata.placement.regions import regions_of
from quorate_testing.sim.base.history import Violation

RECENT_US = 30_000_000
"""A request under a ring that was superseded longer ago than this has ended, one way or the other."""


class KnownRing(msgspec.Struct):
    """A ring that some node went by."""

    value: RingValue
    metadata: ClusterMetadata
    joints: dict[str, JointPlacements]
    """As each region sees them; "": the first."""
    quorums: dict[bytes, Quorum]
    superseded_us: int = -1
    """When a node first went by a newer one; -1: none does."""
    placed: dict[tuple[str, bytes], JointPlacement] = {}

    def placement(self, stored_key: bytes, region: str = "") -> JointPlacement:
        """Who reads and keeps a key by this ring, where clients of `region` use it."""
        found = self.placed.get((region, stored_key))
        if found is None:
            scheme = self.quorum(stored_key).scheme
            joint = self.joints.get(region, self.joints[""])
            found = self.placed[region, stored_key] = joint.of(int.from_bytes(stored_key[:2], "big"), scheme)
        return found

    def homes_by_region(self, stored_key: bytes, region: str) -> list[tuple[int, ...]]:
        """The replicas of a key in each region that stores it, as the nodes of `region` group them.

        The groups differ while a region starts to store a bucket: its own nodes write to the old and the new replicas
        as one group, and other nodes treat the new replicas as another region.
        """
        placement = self.placement(stored_key, region)
        return [placement.write_replicas, *placement.far]

    def quorum(self, stored_key: bytes) -> Quorum:
        """n, r and w of the key's bucket."""
        return self.quorums.get(bucket_of_storage_key(stored_key), self.quorums[DEFAULTS])

    def r(self, stored_key: bytes) -> int:
        """How many replicas a read of the key takes now."""
        quorum = self.quorum(stored_key)
        return quorum.before.r if self.joints[""].reads_before else quorum.r


class Rings:
    """All that were seen of late, the newest last."""

    def __init__(self, founding: RingValue, now_us: Callable[[], int]) -> None:
        self._now_us = now_us
        self._ids: dict[tuple[int, int], RingValue] = {}
        self._gone_by: dict[int, tuple[int, int]] = {}
        self._left: list[tuple[int, int, RingValue]] = []
        """(when, which member, which ring it went by no more)"""
        self._recent: list[KnownRing] = []
        self.violations: list[Violation] = []
        self.on_newest: list[Callable[[Transition | None, StagedRing], None]] = []
        """Each is called with the plan that was under way, and the ring that is the newest from now on."""
        self.gone_by_now: Callable[[], list[int]] = list
        """The ring versions that members which run go by."""
        self._learn(founding)

    @property
    def newest(self) -> KnownRing:
        return self._recent[-1]

    @property
    def ring(self) -> StagedRing:
        return self._recent[-1].metadata.ring

    def adopted(self, number: int, value: RingValue) -> None:
        """The member goes by `value` from now on."""
        last = self._gone_by.get(number, (0, 0))
        if value.position < last:
            message = f"n{number} goes by the ring {value.position}, and went by {last} before"
            self.violations.append(Violation("ring", message))
        if last in self._ids and last != value.position:
            self._left.append((self._now_us(), number, self._ids[last]))
        self._gone_by[number] = value.position
        known = self._ids.setdefault(value.position, value)
        if known != value:
            self.violations.append(Violation("ring", f"there are two rings of version {value.position}"))
        if value.position > self.newest.value.position:
            self._learn(value)

    def forget(self, number: int) -> None:
        """The member lost its disk: it may begin with any ring."""
        self._gone_by.pop(number, None)

    def homes_without(self, number: int, stored_key: bytes) -> list[tuple[int, ...]]:
        """Who keeps a key by each ring of late by which this member does not."""
        found = [known.placement(stored_key).all_replicas for known in self.recent()]
        return [write_replicas for write_replicas in found if number not in write_replicas]

    def _learn(self, value: RingValue) -> None:
        metadata = of_value(value)
        before = None
        if self._recent:
            before = self.ring.transition
            self.newest.superseded_us = self._now_us()
        self._ids[value.position] = value
        joints = {region: JointPlacements(metadata.ring, region) for region in regions_of(metadata.ring)}
        joints[""] = next(iter(joints.values()))
        self._recent.append(KnownRing(value, metadata, joints, metadata.quorums()))
        for tell in self.on_newest:
            tell(before, metadata.ring)

    def recent(self) -> list[KnownRing]:
        """Those by which a request may have been carried out that is answered now."""
        now_us = self._now_us()
        oldest = min(self.gone_by_now(), default=0)
        self._recent = [
            known
            for known in self._recent
            if known.superseded_us < 0
            or now_us - known.superseded_us < RECENT_US
            or known.metadata.ring.version >= oldest
        ]
        return self._recent

    def replicas(self, stored_key: bytes, region: str = "") -> tuple[int, ...]:
        """Who is read, by the newest ring, where clients of `region` use a key."""
        return self.newest.placement(stored_key, region).read_replicas

    def write_replicas(self, stored_key: bytes) -> tuple[int, ...]:
        """Who keeps a key, in all regions, by the newest ring."""
        return self.newest.placement(stored_key).all_replicas

    def all_replicas(self, stored_key: bytes, region: str = "") -> dict[int, bool]:
        """Who keeps a key by any ring of late: in all regions, or for the clients of `region`."""
        found: dict[int, bool] = {}
        for known in self.recent():
            placement = known.placement(stored_key, region)
            found.update(dict.fromkeys(placement.write_replicas if region else placement.all_replicas, True))
        return found

    def staying(self, stored_key: bytes) -> list[int]:
        """Who keeps a key by the newest ring, on both its sides."""
        found: dict[int, bool] = {}
        for region in self.newest.joints:
            sides = self.newest.placement(stored_key, region).sides
            found.update({number: True for number in sides[0] if all(number in side for side in sides)})
        return list(found)

    def targets(self, home: int, stored_key: bytes, region: str) -> list[list[int]]:
        """The members that a hint for `home`, held in `region`, must reach: the replica itself, or else the other
        replicas of its region. Any one of the lists is enough. Every recent ring contributes its own."""
        found: list[list[int]] = []
        for known in self.recent():
            regions = known.homes_by_region(stored_key, region)
            found += [
                [member for member in write_replicas if member != home]
                for write_replicas in regions
                if home in write_replicas
            ]
            if any(home in write_replicas for write_replicas in regions):
                found.append([home])
            elif len(regions) == 1:
                found.append(list(regions[0]))
            else:  # One in each region, which passes it on.
                found += [list(chosen) for chosen in product(*regions)]
        return found

    def one_kept_until_us(self, bucket: bytes) -> int:
        """When a member last went by a ring by which `bucket` keeps only one of concurrent values; -1: never."""
        members = {member.number: True for member in self.ring.members}
        gone_by = [(self._now_us(), number, self._ids[position]) for number, position in self._gone_by.items()]
        found = [-1]
        keeps_one: dict[tuple[int, int], bool] = {}
        for time_us, number, value in self._left + gone_by:
            if value.position not in keeps_one:
                table = of_value(value).read_table()
                keeps_one[value.position] = table.properties(bucket).conflicts == "lww"
            if keeps_one[value.position] and number in members:
                found.append(time_us)
        return max(found)
