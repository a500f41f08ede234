"""Tracks the rings that the nodes of a simulated cluster adopt, and each key's replicas in them.

During a membership change, a coordinator may use an older ring. So a copy counts if it is on a replica of any recent
ring (`all_replicas`). But a fault that destroys a disk may rely only on members that stay (`staying_replicas`).

This also checks that no two rings have the same version, and that no node returns to an older ring.
"""

from collections.abc import Callable
from itertools import product

import msgspec

from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.metadata.contents import ClusterMetadata, decode_ring_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.joint import JointPlacement, JointPlacements
from quorate.metadata.placement.regions import regions_of
from quorate.metadata.plans.succession import converted_bucket
from quorate_testing.sim.base.history import Violation

RECENT_US = 30_000_000
"""All requests under a ring have ended this long after the ring was superseded."""


class KnownRing(msgspec.Struct):
    """A ring that some node has adopted."""

    value: RingValue
    metadata: ClusterMetadata
    joints: dict[str, JointPlacements]
    """The placements as each region sees them. "" stands for the first region."""
    quorums: dict[bytes, Quorum]
    superseded_us: int = -1
    """When a node first adopted a newer ring. -1 if none has."""
    placed: dict[tuple[str, bytes], JointPlacement] = {}

    def placement(self, stored_key: bytes, region: str = "") -> JointPlacement:
        """Return the key's read and write replicas in this ring, for clients of `region`."""
        found = self.placed.get((region, stored_key))
        if found is None:
            scheme = self.quorum(stored_key).scheme
            joint = self.joints.get(region, self.joints[""])
            found = self.placed[region, stored_key] = joint.of(int.from_bytes(stored_key[:2], "big"), scheme)
        return found

    def replicas_by_region(self, stored_key: bytes, region: str) -> list[tuple[int, ...]]:
        """The replicas of a key in each region that stores it, as the nodes of `region` group them.

        The groups differ while a region starts to store a bucket: its own nodes write to the old and the new replicas
        as one group, and other nodes treat the new replicas as another region.
        """
        placement = self.placement(stored_key, region)
        return [placement.write_replicas, *placement.far]

    def quorum(self, stored_key: bytes) -> Quorum:
        """Return n, r and w of the key's bucket."""
        return self.quorums.get(bucket_name(bucket_of_storage_key(stored_key)), self.quorums[DEFAULTS])

    def r(self, stored_key: bytes) -> int:
        """Return the number of replicas that a read of the key needs now."""
        quorum = self.quorum(stored_key)
        return quorum.before.r if self.joints[""].reads_before else quorum.r


class Rings:
    """The recently adopted rings, with the newest last."""

    def __init__(self, founding: RingValue, now_us: Callable[[], int]) -> None:
        self._now_us = now_us
        self._rings_by_position: dict[tuple[int, int], RingValue] = {}
        self._ring_position_by_member: dict[int, tuple[int, int]] = {}
        self._left_rings: list[tuple[int, int, RingValue]] = []
        """(time, member, ring) for each time that a member moved on from a ring."""
        self._recent_rings: list[KnownRing] = []
        self.violations: list[Violation] = []
        self.on_newest: list[Callable[[Transition | None, StagedRing], None]] = []
        """Each callback receives the plan that was in progress, and the new newest ring."""
        self.versions_in_use: Callable[[], list[int]] = list
        """Returns the ring versions that the running members use."""
        self._record_newest_ring(founding)

    @property
    def newest(self) -> KnownRing:
        return self._recent_rings[-1]

    @property
    def ring(self) -> StagedRing:
        return self._recent_rings[-1].metadata.ring

    def record_adoption(self, number: int, value: RingValue) -> None:
        """Record that a member has adopted the ring `value`."""
        last = self._ring_position_by_member.get(number, (0, 0))
        if value.position < last:
            message = f"n{number} uses the ring {value.position}, but used {last} before"
            self.violations.append(Violation("ring", message))
        if last in self._rings_by_position and last != value.position:
            self._left_rings.append((self._now_us(), number, self._rings_by_position[last]))
        self._ring_position_by_member[number] = value.position
        known = self._rings_by_position.setdefault(value.position, value)
        if known != value:
            self.violations.append(Violation("ring", f"there are two rings of version {value.position}"))
        if value.position > self.newest.value.position:
            self._record_newest_ring(value)

    def forget(self, number: int) -> None:
        """Forget the ring of a member that lost its disk. It may start again with any ring."""
        self._ring_position_by_member.pop(number, None)

    def recent_replicas_without(self, number: int, stored_key: bytes) -> list[tuple[int, ...]]:
        """Return the key's replicas in each recent ring that does not place the key on member `number`."""
        found = [known.placement(stored_key).all_replicas for known in self.recent()]
        return [write_replicas for write_replicas in found if number not in write_replicas]

    def _record_newest_ring(self, value: RingValue) -> None:
        metadata = decode_ring_value(value)
        before = None
        if self._recent_rings:
            before = self.ring.transition
            self.newest.superseded_us = self._now_us()
        self._rings_by_position[value.position] = value
        joints = {region: JointPlacements(metadata.ring, region) for region in regions_of(metadata.ring)}
        joints[""] = next(iter(joints.values()))
        self._recent_rings.append(KnownRing(value, metadata, joints, metadata.quorums()))
        for tell in self.on_newest:
            tell(before, metadata.ring)

    def recent(self) -> list[KnownRing]:
        """Return the rings under which a request that completes now may have run."""
        now_us = self._now_us()
        oldest = min(self.versions_in_use(), default=0)
        self._recent_rings = [
            known
            for known in self._recent_rings
            if known.superseded_us < 0
            or now_us - known.superseded_us < RECENT_US
            or known.metadata.ring.version >= oldest
        ]
        return self._recent_rings

    def replicas(self, stored_key: bytes, region: str = "") -> tuple[int, ...]:
        """Return the key's read replicas in the newest ring, for clients of `region`."""
        return self.newest.placement(stored_key, region).read_replicas

    def write_replicas(self, stored_key: bytes) -> tuple[int, ...]:
        """Return the key's replicas in all regions, in the newest ring."""
        return self.newest.placement(stored_key).all_replicas

    def all_replicas(self, stored_key: bytes, region: str = "") -> dict[int, bool]:
        """Return the key's replicas in any recent ring: in all regions, or for clients of `region`."""
        found: dict[int, bool] = {}
        for known in self.recent():
            placement = known.placement(stored_key, region)
            found.update(dict.fromkeys(placement.write_replicas if region else placement.all_replicas, True))
        return found

    def staying_replicas(self, stored_key: bytes) -> list[int]:
        """Return the members that are replicas of the key both before and after the newest ring's plan."""
        found: dict[int, bool] = {}
        for region in self.newest.joints:
            sides = self.newest.placement(stored_key, region).sides
            found.update({number: True for number in sides[0] if all(number in side for side in sides)})
        return list(found)

    def targets(self, home: int, stored_key: bytes, region: str) -> list[list[int]]:
        """Return the sets of members that a hint for the replica `home` may be delivered to, from a node in `region`.

        Each set comes from a recent ring, and holds either that replica, or the other replicas of its region. The hint
        counts as delivered once all members of one set have it.
        """
        found: list[list[int]] = []
        for known in self.recent():
            regions = known.replicas_by_region(stored_key, region)
            found += [
                [member for member in write_replicas if member != home]
                for write_replicas in regions
                if home in write_replicas
            ]
            if any(home in write_replicas for write_replicas in regions):
                found.append([home])
            elif len(regions) == 1:
                found.append(list(regions[0]))
            else:  # One replica in each region suffices: it forwards the hint to the others.
                found += [list(chosen) for chosen in product(*regions)]
        return found

    def last_write_wins_until_us(self, bucket: bytes) -> int:
        """Return when a member last used a ring in which `bucket` keeps no siblings. -1 if none ever did."""
        return self._last_use_us(lambda metadata: metadata.read_table().properties(bucket).conflicts == "lww")

    def converting_until_us(self, bucket: bytes) -> int:
        """Return when a member last used a ring whose plan changes the `conflicts` of `bucket`. -1 if none ever did."""
        return self._last_use_us(lambda metadata: converted_bucket(metadata) in (bucket, DEFAULTS))

    def _last_use_us(self, matches: Callable[[ClusterMetadata], bool]) -> int:
        """Return when a current member last used a ring that `matches`. -1 if none ever did."""
        members = {member.number for member in self.ring.members}
        in_use = [
            (self._now_us(), number, self._rings_by_position[position])
            for number, position in self._ring_position_by_member.items()
        ]
        uses = [(time_us, value) for time_us, number, value in self._left_rings + in_use if number in members]
        rings = {value.position: value for _, value in uses}
        matching = {position for position, value in rings.items() if matches(decode_ring_value(value))}
        return max([time_us for time_us, value in uses if value.position in matching], default=-1)
