"""Finds the storage key of a name that a program uses, if its leader may use that key now."""

from collections.abc import Callable
from typing import Final

from quorate.base.keyspace import storage_key
from quorate.dynamo.ring.view import BucketView
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.commit_checks import may_commit_together
from quorate.node.consistent.groups.leader import Leader
from quorate.values.intent_types import KeyName

PLACES_MAX: Final = 2_048
_REMEMBERED_KEY_BYTES_MAX: Final = 256


class Place:
    def __init__(self, key: bytes, stored_bucket: bytes, bucket: BucketView, voters: tuple[int, ...]) -> None:
        self.key = key
        self.stored_bucket = stored_bucket
        """The bucket's name with its epoch."""
        self.bucket = bucket
        self.voters = voters


class KeyPlaces:
    """Remembers the places of recently used names until the ring changes."""

    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, serves: Callable[[Leader, bytes], bool]) -> None:
        """`serves(leader, key)` is True if the key is in that leader's group now."""
        self._node = node
        self._live_buckets = live_buckets
        self._serves_key = serves
        self._places: dict[KeyName, Place] = {}
        self._ring_version = 0

    def find(self, leader: Leader, name: KeyName) -> Place | None:
        node = self._node
        if self._ring_version != node.view.version or len(self._places) >= PLACES_MAX:
            self._ring_version = node.view.version
            self._places = {}
        place = self._places.get(name) or self._look_up(leader, name)
        if place is None or place.voters != leader.tail.voters or node.read_only_mode.no_growth_reason:
            return None
        if place.bucket.is_limited:
            node.key_uses.note(place.key)
        return place

    def _look_up(self, leader: Leader, name: KeyName) -> Place | None:
        node = self._node
        view = node.view
        stored = view.bucket_epochs.live(name[0]) if view.has_bucket_epochs else name[0]
        bucket = view.bucket(stored)
        partition, placement = node.place(bucket, stored, name[1])
        key = storage_key(partition, stored, name[1])
        if not (may_commit_together(node, self._live_buckets, key) and self._serves_key(leader, key)):
            return None
        place = Place(key, stored, bucket, leader.tail.voters)
        # While a plan moves the key, the answer also depends on which members are reachable.
        if not placement.sides and len(key) <= _REMEMBERED_KEY_BYTES_MAX:
            self._places[name] = place
        return place
