"""What this node knows of the cluster: the ring, the buckets' properties, and per partition who is asked for what.

The view is made anew when a newer ring has been adopted (`ring.keeper`), and only looked up on the hot path.

While a plan is under way a partition may have two sides (`node.membership.joint`): those that are read coordinate, and
all homes of both sides keep what is written. In a steady ring the two are the same. A bucket whose n, r or w the plan
changes goes by those of the side that is read, and its writes by those of both.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from quorate.base.keyspace import ALL_BUCKETS, bucket_name, split_storage_key
from quorate.dynamo.quorum.messages import FLAG_FSYNC, FLAG_LAST_WRITE_WINS, FLAG_REGISTER
from quorate.dynamo.ring.buckets import DEFAULTS, BucketProperties, majority
from quorate.dynamo.ring.schemes import TOGETHER, Quorum, Scheme, changes_nothing
from quorate.dynamo.ring.transition import Side, StagedRing, side_of
from quorate.node.membership.joint import JointPlacement, JointPlacements
from quorate.node.membership.metadata import ClusterMetadata, read_ring
from quorate.node.membership.plans.succession import converted_bucket
from quorate.node.membership.regions import region_of, regions_of
from quorate.node.users.users import covers


class Placement:
    """One partition as this node sees it: who replicates it, and which of them are others."""

    __slots__ = (
        "all_replicas",
        "coordinates",
        "copies",
        "fallbacks",
        "far",
        "first_sides",
        "hands_over",
        "healthy_plan",
        "may_act_as_fallback",
        "neighbours",
        "other_write_replicas",
        "others",
        "partners",
        "replicas",
        "sides",
        "spans_regions",
        "stores",
        "write_replicas",
    )

    def __init__(self, joint: JointPlacement, self_number: int, region_of: Mapping[int, str]) -> None:
        """`region_of`: see `ClusterView`."""
        self.replicas = joint.replicas
        """Those that are read, and coordinate."""
        self.write_replicas = joint.write_replicas
        """Those that are written: the replicas, and during a plan those of its other side."""
        self.sides = joint.sides if joint.changing else ()
        """(before, after) while they differ; W of each make a write."""
        self.fallbacks = joint.fallbacks
        self.may_act_as_fallback = self_number in joint.write_replicas or self_number in joint.fallbacks
        """May this node coordinate writes if no replica can be reached? Not before it has joined, nor after it left."""
        self.healthy_plan: Any = None
        """Kept here by `put_plan`."""
        self.coordinates = joint.coordinates(self_number)
        self.stores = joint.stores(self_number)
        self.copies = joint.copies
        """The members of this region that keep a non-voting copy of a conflicts=none bucket."""
        self.others = tuple(number for number in joint.replicas if number != self_number)
        self.other_write_replicas = tuple(number for number in joint.write_replicas if number != self_number)
        self.far = joint.far
        """Where there are other regions: the homes in each of them, which are written to after the own ones."""
        self.first_sides = joint.first_sides
        self.all_replicas = joint.all_replicas
        """All homes, of every region, in an order that is the same everywhere."""
        self.spans_regions = bool(region_of) and len({region_of.get(number) for number in joint.replicas}) > 1
        """Does it take replicas in several regions to answer?"""
        self.hands_over = len(self.sides) > 1 and len({region_of.get(number) for number in joint.write_replicas}) > 1
        """Do its clients move from the replicas in one region to those in another?"""
        self.neighbours = self.partners = self.other_write_replicas
        """The other homes in this region, and those with which this node compares what it holds."""
        if region_of:
            own = region_of.get(self_number)
            # While the partition moves here from another region, nobody here knows what a write would replace.
            self.may_act_as_fallback &= any(region_of.get(number) == own for number in joint.replicas)
            self.neighbours = tuple(number for number in self.other_write_replicas if region_of[number] == own)
            if self_number in joint.copies:
                self._place_copy(joint, self_number)
            elif self.stores:  # One in each other region: its others are compared with the others here.
                place = joint.write_replicas.index(self_number)
                given_up = [
                    number for write_replicas in joint.given_up for number in write_replicas if number != self_number
                ]
                far = [write_replicas[place % len(write_replicas)] for write_replicas in joint.far]
                self.partners += tuple(dict.fromkeys([*far, *given_up]))

    def _place_copy(self, joint: JointPlacement, self_number: int) -> None:
        """This node keeps a non-voting copy. It compares it with the others in its region, with one member in each
        other region, and with the members that a plan fills it from."""
        self.neighbours = tuple([number for number in joint.copies if number != self_number])
        elsewhere = [write_replicas for write_replicas in joint.far if self_number not in write_replicas]
        self.far = (*elsewhere, self.neighbours) if self.neighbours else tuple(elsewhere)
        place = joint.copies.index(self_number)
        far = [write_replicas[place % len(write_replicas)] for write_replicas in [joint.write_replicas, *elsewhere]]
        sources = [number for number in joint.bootstrap[0] if number != self_number] if joint.copy_change else []
        self.partners = tuple(dict.fromkeys([*self.neighbours, *far, *sources]))


class BucketView:
    """A bucket's properties, as the hot path wants them."""

    __slots__ = (
        "converting",
        "every_region",
        "flags",
        "last_write_wins",
        "n",
        "n_max",
        "placements",
        "properties",
        "r",
        "read_only",
        "scheme",
        "serialised",
        "shows_one",
        "strict",
        "synced",
        "ttl_ms",
        "w",
        "w_of_sides",
    )

    def __init__(self, properties: BucketProperties, quorum: Quorum, read: Quorum, placements: list[Placement]) -> None:
        """`read`: the `quorum` of the side that is read."""
        self.properties = properties
        """What readers go by."""
        self.scheme = quorum.scheme
        self.placements = placements
        self.n = max(properties.n, read.r)
        """As many replicas can answer a read."""
        self.converting = False
        """True while the bucket is being prepared for another `conflicts` (`node.buckets.conversion_rules`)."""
        self.strict = properties.strict
        self.read_only = properties.read_only is True
        self.r = read.r if read.regions & TOGETHER else properties.r
        self.w_of_sides = (quorum.before.w, quorum.w)
        """Two that differ only while a plan changes it."""
        self.w = max(self.w_of_sides)
        self.n_max = max(quorum.before.n, quorum.n, self.w)
        """As many replicas can acknowledge a write."""
        self.every_region = properties.every_region is True
        """Does a write wait until each region has it?"""
        self.ttl_ms = properties.ttl * 1000
        self.synced = properties.durability == "fsync"
        self.last_write_wins = properties.conflicts == "lww"
        self.serialised = properties.serialised
        """Its keys are registers (`node.consensus.registers`)."""
        self.shows_one = properties.conflicts != "siblings"
        """Readers see the latest value only, also of siblings that were written before the property was set."""
        self.flags = (
            (FLAG_FSYNC if self.synced else 0)
            | (FLAG_LAST_WRITE_WINS if self.last_write_wins else 0)
            | (FLAG_REGISTER if self.serialised else 0)
        )

    def begin_conversion(self, quorum: Quorum) -> None:
        """From now on a write needs a majority of the replicas at least, and no fallback counts."""
        self.converting = True
        self.w_of_sides = (max(quorum.before.w, majority(quorum.before.n)), max(quorum.w, majority(quorum.n)))
        self.w = max(self.w_of_sides)

    def is_strict(self, placement: Placement) -> bool:
        """Do only homes count for a write, and no fallbacks? If each region has to have it, also while clients are
        handed over: the fallbacks are in the region that they leave."""
        return self.strict or self.converting or (self.every_region and placement.hands_over)

    def placement_of(self, key: bytes) -> Placement:
        """By the storage key of a record; `IndexError` if it is none."""
        return self.placements[key[0] << 8 | key[1]]

    def w_again(self, w: int, before: BucketView) -> int:
        """What a write waits for that is begun again and waited for `w` by the view `before`: the bucket's own, if it
        was that."""
        return self.w if w == before.w else min(w, self.n_max)

    def r_again(self, r: int, before: BucketView) -> int:
        """The same of a read."""
        return self.r if r == before.r else min(r, self.n)

    def needed(self, w: int, placement: Placement) -> tuple[int, ...]:
        """How many replicas of each side must acknowledge a write that asks for `w`, which may be the bucket's own."""
        if not placement.sides:
            return (w,)
        if w == self.w or (w < self.w and self.every_region and placement.hands_over):
            return self.w_of_sides  # In the latter case one side is another region, which has to have it in any case.
        return tuple([min(w, len(side)) for side in placement.sides])


class ClusterView:
    """Ring and buckets, with their tables; `names` maps numbers to names for messages to people."""

    def __init__(self, self_number: int, metadata: ClusterMetadata) -> None:
        self._self_number = self_number
        self.serves = False
        """Does this node serve requests? Only if it is certain of its ring; after a loss of its disk, peers have to
        confirm that first (`voter_recovery`)."""
        self._knows_ring = False
        self.wrong_clock = ""
        """How this node's clock differs from the others (`peers.clocks`); empty: it agrees with them."""
        self.awaits_members = False
        """May there be members that this store has forgotten? They connect first, if they can (`ring.keeper`)."""
        self.on_serving: Callable[[], None] = lambda: None
        """Called when the node begins to serve."""
        self._sides: list[Side] = []
        """Both, if they differ."""
        self.region: str | None = None
        """This node's own; None: it is no member yet, and the first one serves it."""
        self._placements: dict[Scheme, list[Placement]] = {}
        self.drained_version = 0
        """No transaction needs a register that was dropped up to this ring version (`healing.dropped_buckets`)."""
        self.conflicts_version = 0
        """The latest ring version in which this node has seen a bucket enter or leave `conflicts=none`."""
        self.left_none_version = 0
        """The same of a bucket that has left it."""
        self.serving_version = 0
        """The ring version at which this node last began to serve. It may have missed the changes before."""
        self.moved_version = 0
        """The latest ring version in which this node has seen keys change their replicas."""
        self._kinds: dict[bytes, bool] = {}
        self.take_over(metadata)

    def _still_placed(self, ring: StagedRing) -> dict[Scheme, list[Placement]]:
        """The placements that `ring` does not change: all, if it only has other properties of buckets."""
        sides = [side_of(ring)]
        if ring.transition is not None:
            before, after = ring.transition.before, ring.transition.after
            sides = [before]
            if before != after and not self.joint.connecting:
                sides.append(after)
        before_this, self._sides = self._sides, sides
        is_moving = bool(before_this) and (sides != before_this or len(sides) > 1)
        if is_moving or not all(changes_nothing(quorum.scheme) for quorum in self.quorums):
            self.moved_version = ring.version
        if sides != before_this or len(sides) > 1:
            return {}
        used = {quorum.scheme: True for quorum in self.quorums if changes_nothing(quorum.scheme)}
        return {scheme: found for scheme, found in self._placements.items() if scheme in used}

    def take_over(self, metadata: ClusterMetadata) -> None:
        """Go by `metadata` from now on."""
        self.metadata = metadata
        self.level = metadata.level
        self.bucket_epochs = metadata.bucket_epochs
        self.has_bucket_epochs = metadata.bucket_epochs.changed > 0
        """False until a bucket is deleted or replaced: every bucket is then stored under its name."""
        self.ring = ring = metadata.ring
        self.version = ring.version
        """What requests between nodes carry."""
        self.read_ring = read_ring(ring)
        self.names = {member.number: member.name for member in ring.members}
        if self._self_number in self.names:
            self.region = region_of(ring, self._self_number)
        self.joint = JointPlacements(ring, self.region)
        self.regions = regions_of(ring)
        self.region_of = {one.number: one.region for one in ring.members} if len(self.regions) > 1 else {}
        """Of each member, if there are several."""
        self.is_member = self._self_number in self.names
        """Not any more once this node has left the cluster."""
        self.other_numbers = tuple(member.number for member in ring.members if member.number != self._self_number)
        quorums = metadata.quorums()
        if self.joint.connecting:
            quorums = {name: quorum.before for name, quorum in quorums.items()}
        self.quorums = list(dict.fromkeys(quorums.values()))
        """Every combination of n, r and w that buckets have."""
        self._placements = self._still_placed(ring)
        properties = metadata.read_table().all_properties()
        defaults = properties[DEFAULTS]
        self._views = {name: self._view(properties.get(name, defaults), quorum) for name, quorum in quorums.items()}
        self._default_view = self._views[DEFAULTS]
        self.converting = converted_bucket(metadata)
        """The bucket, or `DEFAULTS`, that is being prepared for another `conflicts`; None if there is none."""
        for name, view in self._views.items() if self.converting is not None else ():
            changes = view.properties.conflicts != metadata.buckets.properties(name).conflicts
            if changes and self.converting in (name, DEFAULTS):
                view.begin_conversion(quorums[name])
        if metadata.switching:
            self._begin_switches(quorums)
        self._note_kinds()
        self.has_registers = any(view.serialised for view in self._views.values())
        """Is there a bucket without conflicts?"""

    def _begin_switches(self, quorums: dict[bytes, Quorum]) -> None:
        switching, usual = self.metadata.switching, quorums[DEFAULTS]
        for name in switching:
            if name not in self._views:
                self._views[name] = self._view(self._default_view.properties, usual)
        for name, view in self._views.items():
            if name in switching or (DEFAULTS in switching and self.metadata.buckets.settings(name).conflicts is None):
                view.begin_conversion(quorums.get(name, usual))

    def _note_kinds(self) -> None:
        usual = self._default_view.serialised
        kinds = {name: view.serialised for name, view in self._views.items() if view.serialised != usual}
        kinds[DEFAULTS] = usual
        before = self._kinds
        if before and any(before.get(name, before[DEFAULTS]) > kinds.get(name, usual) for name in (*before, *kinds)):
            self.left_none_version = self.version
        if self.converting is not None or kinds != self._kinds:
            self.conflicts_version, self._kinds = self.version, kinds

    def listed(self, bucket: bytes, among: tuple[bytes, ...] = ()) -> list[BucketView]:
        """The views whose replicas list the keys of `bucket`: its own, or one of each kind for `ALL_BUCKETS`.

        `among` is as in `KeysRequest`.
        """
        if bucket != ALL_BUCKETS:
            return [self.bucket(bucket)]
        views = [
            view
            for name, view in self._views.items()
            if not among or name == DEFAULTS or any(covers(pattern, name) for pattern in among)
        ]
        return list({(view.scheme, view.r): view for view in views}.values())

    def start_serving(self) -> None:
        """The ring is confirmed: serve, unless other members have to connect first."""
        if not self.awaits_members:
            self._knows_ring = True
            self.set_wrong_clock(self.wrong_clock)

    def stop_serving(self) -> None:
        self._knows_ring = self.serves = False

    def set_wrong_clock(self, reason: str) -> None:
        """The node serves only while `reason` is empty."""
        self.wrong_clock = reason
        if reason:
            self.serves = False
        elif self._knows_ring and not self.serves:
            self.serves, self.serving_version = True, self.version
            self.on_serving()

    def is_near(self, member: int) -> bool:
        """Is it in this node's region? True where there is one region, and for a member that is not known yet."""
        return self.region_of.get(member, self.region) == self.region

    @property
    def all_synced(self) -> bool:
        """Does every bucket acknowledge only what is synced, so that no loss of power takes it back?"""
        return all(view.synced for view in self._views.values())

    def bucket(self, bucket: bytes) -> BucketView:
        """The view of a bucket, by its name or as it is stored: its own properties, or else the cluster's defaults."""
        view = self._views.get(bucket_name(bucket) if self.has_bucket_epochs else bucket)
        return self._default_view if view is None else view

    def is_retired(self, key: bytes) -> bool:
        """True if clients no longer reach the bucket epoch of this storage key."""
        return self.has_bucket_epochs and self.bucket_epochs.is_retired(split_storage_key(key)[1])

    def discards(self, key: bytes) -> bool:
        """True if the bucket epoch of this storage key is dropped, and no transaction can need its records."""
        if not self.has_bucket_epochs:
            return False
        table, stored = self.bucket_epochs, split_storage_key(key)[1]
        return table.is_dropped(stored) and (
            not self.bucket(stored).serialised or table.entry(bucket_name(stored)).changed <= self.drained_version
        )

    def bucket_of(self, key: bytes) -> BucketView:
        """The same by a storage key."""
        return self.bucket(split_storage_key(key)[1])

    def placement_of(self, key: bytes) -> Placement:
        """Who keeps a record, by its storage key; `IndexError` if it is none."""
        return self.bucket_of(key).placement_of(key)

    def named(self) -> dict[bytes, BucketView]:
        """The buckets for which anything was set."""
        return {name: view for name, view in self._views.items() if name != DEFAULTS}

    def quorums_read(self, scheme: Scheme) -> list[Quorum]:
        """Those of this scheme as they are on the side that is read."""
        alike = [quorum for quorum in self.quorums if quorum.scheme == scheme]
        return [quorum.before if self.joint.reads_before else quorum.after for quorum in alike]

    def placements_of(self, scheme: Scheme) -> list[Placement]:
        """The placement of every partition for the buckets of this scheme; empty if there is no such bucket here."""
        return self._placements.get(scheme, [])

    def _view(self, properties: BucketProperties, quorum: Quorum) -> BucketView:
        scheme = quorum.scheme
        placements = self._placements.get(scheme)
        if placements is None:
            joint, number = self.joint, self._self_number
            regions = self.region_of
            placements = [Placement(joint.of(p, scheme), number, regions) for p in range(self.ring.partitions)]
            self._placements[scheme] = placements
        return BucketView(properties, quorum, quorum.before if self.joint.reads_before else quorum.after, placements)
