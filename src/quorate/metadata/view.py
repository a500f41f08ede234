"""Extends the paper's `ClusterView` with membership changes, regions, deleted buckets and changes of `conflicts`.

`CurrentRing` calls `take_over` with each new version of the cluster metadata. The view also decides whether the node
*serves* requests: its ring must be known to be current, and its clock must agree with those of the other hosts.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from quorate.base.databases import NUMBER_BY_BUCKET
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, bucket_of_storage_key
from quorate.dynamo.ring.buckets import DEFAULTS, majority
from quorate.dynamo.ring.schemes import Quorum, is_scheme_unchanged, pins_of
from quorate.dynamo.ring.transition import Side, side_of
from quorate.dynamo.ring.view import BucketView, ClusterView, Placement
from quorate.metadata.bucket_epochs import NO_BUCKET_EPOCHS
from quorate.metadata.contents import ClusterMetadata, read_ring
from quorate.metadata.placement.joint import JointPlacement, JointPlacements
from quorate.metadata.placement.leaders import Leaders
from quorate.metadata.placement.regions import region_of, regions_of
from quorate.metadata.plans.succession import converted_bucket
from quorate.metadata.restores import LoadingBuckets
from quorate.metadata.ring_changes import RingChanges
from quorate.metadata.table_names import table_buckets
from quorate.metadata.undo import KeptVersions
from quorate.metadata.users import covers


class NodeView(ClusterView):
    """The cluster metadata that this node uses now, with the lookup tables that follow from it."""

    def __init__(self, self_number: int, metadata: ClusterMetadata) -> None:
        super().__init__(self_number, metadata.ring)
        self.serves = False
        self.on_serving: list[Callable[[], None]] = []
        """Called each time the node starts to serve."""
        self._is_ring_current = False
        self.is_time_disputed = False
        """True while this node has just started, and waits for a third host to show whose clock is right."""
        self.awaits_members = False
        """True while this node does not serve because its ring, which lists only one host, may come from an old backup.
        It waits to see whether other hosts connect (`current_ring`)."""
        self.region: str | None = None
        """This node's region. None until it becomes a member; until then it uses the first region."""
        self.drained_version = 0
        """Buckets deleted at or before this ring version have no unfinished transactions, so their records may be
        discarded."""
        self.drained_epochs = NO_BUCKET_EPOCHS
        """The epochs of a ring at or before `drained_version`. They show what was dropped by then in a bucket that has
        been flushed again since."""
        self.changes = RingChanges()
        self.conflicts_version = 0
        """The latest ring version in which this node saw a bucket change to or from `conflicts=none`."""
        self.left_consensus_version = 0
        """The latest ring version in which this node saw a bucket change from `conflicts=none` to another mode."""
        self.serving_version = 0
        """The ring version at which this node last started to serve. It may have missed earlier versions."""
        self.moved_version = 0
        """The latest ring version in which this node saw keys move to other replicas."""
        self._ring_sides: list[Side] = []
        self._is_consensus_by_bucket: dict[bytes, bool] = {}
        self.take_over(metadata)

    def start_serving(self) -> None:
        """Record that the ring is known to be current, and serve requests unless the time is disputed.

        Does nothing while the node still waits for other hosts to connect (`awaits_members`).
        """
        if not self.awaits_members:
            self._is_ring_current = True
            self._update_serves()

    def stop_serving(self) -> None:
        self._is_ring_current = False
        self._update_serves()

    def set_time_disputed(self, is_disputed: bool) -> None:
        self.is_time_disputed = is_disputed
        self._update_serves()

    def _update_serves(self) -> None:
        served, self.serves = self.serves, self._is_ring_current and not self.is_time_disputed
        if self.serves and not served:
            self.serving_version = self.version
            for listener in self.on_serving:
                listener()

    def take_over(self, metadata: ClusterMetadata) -> None:
        """Use `metadata` from now on."""
        ring = metadata.ring
        self._set_ring(ring)
        self.metadata = metadata
        self.level = metadata.level
        self.table_buckets = table_buckets(metadata.buckets)
        self.bucket_epochs = metadata.bucket_epochs
        self.has_bucket_epochs = metadata.bucket_epochs.changed > 0
        """True once any bucket has been deleted or replaced. From then on, a bucket's name in storage may have a
        suffix, the id of its bucket epoch (`metadata.bucket_epochs`)."""
        self.loading = LoadingBuckets(self.bucket_epochs) if self.bucket_epochs.restores else None
        """None unless a restore is unfinished."""
        self.read_ring = read_ring(ring)
        if self.is_member:
            self.region = region_of(ring, self._self_number)
        self.regions = regions_of(ring)
        self.region_of = {one.number: one.region for one in ring.members} if len(self.regions) > 1 else {}
        """The region of each member. Empty if the cluster has only one region."""
        self.joint = JointPlacements(ring, self.region)
        quorums = metadata.quorums()
        if self.joint.connecting:
            quorums = {name: quorum.before for name, quorum in quorums.items()}
        self._drop_outdated_placements(list(quorums.values()))
        self.set_buckets(metadata.read_table(), quorums)
        self.leaders = Leaders(self.read_ring, lambda name: self.bucket(name).properties)
        self.converting = converted_bucket(metadata)
        """The bucket (or `DEFAULTS`) whose records are being converted to another `conflicts` mode, or None."""
        self._begin_conversions(quorums)
        for view in self._views.values() if metadata.redis.maxmemory else ():
            view.is_limited = True
        if metadata.redis.evicts_any_key:
            self._apply_undo_of_caches(KeptVersions(metadata.buckets, metadata.bucket_epochs, True))
        self._note_conflicts_change()
        self.changes.note(metadata, quorums, self._views)
        self.graces_ms = sorted({view.grace_ms for view in self._views.values()})
        """The distinct values of `BucketView.grace_ms`."""
        self.has_consensus_buckets = any(view.uses_consensus for view in self._views.values())
        """True if any bucket has `conflicts=none`."""

    def _apply_undo_of_caches(self, versions: KeptVersions) -> None:
        for name, view in self._views.items():
            if view.properties.undo and not versions.undo_s(bucket_name(name)):
                view.properties = replace(view.properties, undo=0)

    def _drop_outdated_placements(self, quorums: list[Quorum]) -> None:
        """Drop the cached replica placements that the new ring changes, and update `moved_version` if keys move."""
        transition = self.ring.transition
        sides = [side_of(self.ring) if transition is None else transition.before]
        if transition is not None and self.joint.moves and not self.joint.connecting:
            sides.append(transition.after)
        previous, self._ring_sides = self._ring_sides, sides
        moves = sides != previous or len(sides) > 1
        if (previous and moves) or not all(is_scheme_unchanged(quorum.scheme) for quorum in quorums):
            self.moved_version = self.version
        kept = set() if moves else {quorum.scheme for quorum in quorums if is_scheme_unchanged(quorum.scheme)}
        self._placements = {scheme: found for scheme, found in self._placements.items() if scheme in kept}

    def _build_placements(self, quorum: Quorum) -> list[Placement]:
        scheme, number = quorum.scheme, self._self_number
        if None not in pins_of(scheme):
            return [member_placement(self.joint.of(0, scheme), number, self.region_of)] * self.ring.partitions
        joints = [self.joint.of(partition, scheme) for partition in range(self.ring.partitions)]
        shared = {joint: member_placement(joint, number, self.region_of) for joint in dict.fromkeys(joints)}
        return [shared[joint] for joint in joints]

    def _on_read_side(self, quorum: Quorum) -> Quorum:
        return quorum.before if self.joint.reads_before else quorum.after

    def _begin_conversions(self, quorums: dict[bytes, Quorum]) -> None:
        """Make writes need a majority of replicas, without fallbacks, in buckets whose `conflicts` is changing."""
        table, switching, usual = self.metadata.buckets, self.metadata.switching, quorums[DEFAULTS]
        if self.converting is not None:
            refuses_siblings = (self.metadata.former or table).refuses_siblings is True
            for name, view in self._views.items():
                differs = view.properties.conflicts != table.properties(name).conflicts
                if differs and self.converting in (name, DEFAULTS):
                    _begin_conversion(view, quorums[name])
                    view.refuses_siblings = refuses_siblings and not view.reads_latest_only
        for name in switching:
            if name not in self._views:
                self._views[name] = self._build_bucket_view(self._default_view.properties, usual)
        for name, view in self._views.items():
            if name in switching or (DEFAULTS in switching and table.settings(name).conflicts is None):
                _begin_conversion(view, quorums.get(name, usual))

    def _note_conflicts_change(self) -> None:
        """Record the current ring version if any bucket has changed to or from `conflicts=none`."""
        usual = self._default_view.uses_consensus
        now = {name: view.uses_consensus for name, view in self._views.items() if view.uses_consensus != usual}
        now[DEFAULTS] = usual
        before = self._is_consensus_by_bucket
        if before and any(before.get(name, before[DEFAULTS]) > now.get(name, usual) for name in (*before, *now)):
            self.left_consensus_version = self.version
        if self.converting is not None or now != before:
            self.conflicts_version, self._is_consensus_by_bucket = self.version, now

    def bucket(self, bucket: bytes) -> BucketView:
        """Return a bucket's view. `bucket` may end in an epoch, as it does in storage keys
        (`metadata.bucket_epochs`)."""
        return super().bucket(bucket_name(bucket) if self.has_bucket_epochs else bucket)

    def configured(self) -> dict[bytes, BucketView]:
        """Return the `named` views, without the databases that differ from the defaults only by their pins."""
        table = self.metadata.buckets
        former = self.metadata.former or table
        return {
            name: view
            for name, view in self.named().items()
            if name not in NUMBER_BY_BUCKET or name in table.buckets or name in former.buckets or view.converting
        }

    def listed(self, bucket: bytes, among: tuple[bytes, ...] = ()) -> list[BucketView]:
        """Return the bucket views that determine which replicas to ask when listing the keys of `bucket`.

        For `ALL_BUCKETS`, return one view for each combination of replica placement and R. If `among` has name
        patterns, only matching buckets and the defaults count.
        """
        if bucket != ALL_BUCKETS:
            return [self.bucket(bucket)]
        views = [
            view
            for name, view in self._views.items()
            if not among or name == DEFAULTS or any(covers(pattern, name) for pattern in among)
        ]
        return list({(view.scheme, view.r): view for view in views}.values())

    @property
    def has_regions(self) -> bool:
        return bool(self.region_of)

    def is_near(self, member: int) -> bool:
        return self.region_of.get(member, self.region) == self.region

    def has_members_as_in(self, version: int) -> bool:
        return self.changes.all_keys_version <= version <= self.version

    def is_placed_as_in(self, version: int) -> bool:
        return self.changes.placement_version <= version <= self.version

    def is_unchanged_since(self, version: int, key: bytes) -> bool:
        if version >= self.version:
            return version == self.version
        return self.changes.version_of(bucket_name(bucket_of_storage_key(key))) <= version

    def is_in_plan(self, key: bytes) -> bool:
        """True if the running plan may move or convert the storage key."""
        plan = self.ring.transition
        return plan is not None and not self.is_unchanged_since(plan.began - 1, key)

    def is_loading(self, bucket: bytes) -> bool:
        """True if the bucket refuses clients until its restore has ended. `bucket` may end in an epoch."""
        return self.loading is not None and self.loading.refuses(bucket)

    def is_retired(self, key: bytes) -> bool:
        return self.has_bucket_epochs and self.bucket_epochs.is_retired(bucket_of_storage_key(key))

    def discards(self, key: bytes) -> bool:
        """True if the key belongs to a deleted or replaced bucket, and no rollback or transaction can still need it."""
        if not self.has_bucket_epochs:
            return False
        table, stored = self.bucket_epochs, bucket_of_storage_key(key)
        if not table.is_dropped(stored):
            return False
        if not self.bucket(stored).uses_consensus or table.entry(bucket_name(stored)).changed <= self.drained_version:
            return True
        return self.drained_epochs.is_dropped(stored) and self.is_unchanged_since(self.drained_epochs.changed, key)


def _begin_conversion(view: BucketView, quorum: Quorum) -> None:
    """Require a majority of the replicas for each write, and stop counting fallbacks."""
    view.converting = True
    view.accepts_alone = False
    view.w_of_sides = (max(quorum.before.w, majority(quorum.before.n)), max(quorum.w, majority(quorum.n)))
    view.w = max(view.w_of_sides)


def member_placement(joint: JointPlacement, self_number: int, regions: Mapping[int, str]) -> Placement:
    """Return the `Placement` that the member `self_number` uses for the partition described by `joint`.

    `regions` maps each member to its region, and is empty if there is only one.
    """
    placement = Placement(self_number, joint.read_replicas, joint.write_replicas, joint.fallbacks)
    placement.sides = joint.sides if joint.changing else ()
    placement.stores = joint.stores(self_number)
    placement.all_replicas, placement.far = joint.all_replicas, joint.far
    placement.copies, placement.first_sides = joint.copies, joint.first_sides
    if not regions:
        return placement
    own = regions.get(self_number)
    read_regions = {regions.get(number) for number in joint.read_replicas}
    placement.spans_regions = len(read_regions) > 1
    placement.is_changing_region = joint.changing and len({regions.get(number) for number in joint.write_replicas}) > 1
    # Coordinate as a fallback only if this region has replicas that serve reads. Otherwise no node here has the
    # versions that a write must replace.
    placement.may_act_as_fallback &= own in read_regions
    placement.neighbours = tuple([number for number in placement.other_write_replicas if regions[number] == own])
    if self_number in joint.copies:
        _adjust_for_non_voting_copy(placement, joint, self_number)
    elif placement.stores:
        # Run anti-entropy with one replica in each other region. Choose it by this node's position among the local
        # replicas, to spread the load.
        index = joint.write_replicas.index(self_number)
        far = [replicas[index % len(replicas)] for replicas in joint.far]
        given_up = [number for replicas in joint.given_up for number in replicas if number != self_number]
        placement.partners += tuple(dict.fromkeys([*far, *given_up]))
    return placement


def _adjust_for_non_voting_copy(placement: Placement, joint: JointPlacement, self_number: int) -> None:
    """Adjust `placement` for a node whose region keeps a copy of a `conflicts=none` bucket, but does not vote on
    writes.

    The node runs anti-entropy with the other copies in its region, one member of each other region, and the members
    from which it bootstraps.
    """
    placement.neighbours = neighbours = tuple([number for number in joint.copies if number != self_number])
    elsewhere = [replicas for replicas in joint.far if self_number not in replicas]
    placement.far = (*elsewhere, neighbours) if neighbours else tuple(elsewhere)
    index = joint.copies.index(self_number)
    far = [replicas[index % len(replicas)] for replicas in [joint.write_replicas, *elsewhere]]
    sources = [number for number in joint.bootstrap[0] if number != self_number] if joint.copy_change else []
    placement.partners = tuple(dict.fromkeys([*neighbours, *far, *sources]))
