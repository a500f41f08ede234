"""Merges the replicas' lists of one partition.

In a listing of all buckets, the buckets of a partition may have different replicas: one is kept together on n1 and n2,
say, and another is spread to n2 and n4. Each key is then compared only among the members that were asked for its
bucket. Otherwise n4 would seem to lack the first bucket's keys, and each of those would need a get.
"""

from quorate.base.keyspace import ALL_BUCKETS, split_listed_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Scheme
from quorate.dynamo.ring.view import BucketView
from quorate.interface.store import KeysRequest
from quorate.metadata.view import NodeView
from quorate.node.queries.listing.messages import UNKNOWN_DIGEST, ScannedKey, ScannedPartition

Quorums = dict[tuple[Scheme, int], list[int]]
"""The members that were asked for the buckets with each scheme and r."""
Lists = dict[int, ScannedPartition]


def listed_views(view: NodeView, request: KeysRequest) -> list[BucketView]:
    """Return one view for each scheme and r that a listing reads."""
    listed = view.listed(request.bucket, request.among)
    if len(listed) == 1 or not request.hidden:
        return listed
    hidden = set(request.hidden)
    shown = [view.bucket(DEFAULTS), *[one for name, one in view.named().items() if name not in hidden]]
    wanted = {(one.scheme, one.r) for one in shown}
    return [one for one in listed if (one.scheme, one.r) in wanted]


def merge_by_bucket(
    view: NodeView, quorums: Quorums, lists: Lists, reverse: bool
) -> tuple[list[ScannedKey], bytes | None]:
    """Like `merge_partition`. Without `quorums`, all lists count for every key."""
    if all(len(members) == len(lists) for members in quorums.values()):
        return merge_partition(list(lists.values()), reverse)
    end = _common_end(list(lists.values()), reverse)
    keys: dict[tuple[Scheme, int, int], list[ScannedKey]] = {}
    for member, scanned in lists.items():
        for item in scanned.keys:
            if end is None or (item.key >= end if reverse else item.key <= end):
                bucket = view.bucket(split_listed_key(ALL_BUCKETS, item.key)[0])
                keys.setdefault((bucket.scheme, bucket.r, member), []).append(item)
    merged: list[ScannedKey] = []
    for (scheme, r), members in quorums.items():
        merged += merge_partition([ScannedPartition(0, keys.get((scheme, r, one), []), True) for one in members])[0]
    return sorted(merged, key=lambda item: item.key, reverse=reverse), end


def skipped_the_same(view: NodeView, quorums: Quorums, lists: Lists) -> bool:
    """True if the replicas of each bucket have left out the same dead records."""
    if len({scanned.left_out for scanned in lists.values()}) == 1:
        return True
    if not quorums or any(scanned.left_out and not scanned.left_out_by_scheme for scanned in lists.values()):
        return False
    digests = {
        (view.bucket(bucket).scheme, member): digest
        for member, scanned in lists.items()
        for bucket, digest in scanned.left_out_by_scheme
    }
    return all(len({digests.get((scheme, one), 0) for one in members}) == 1 for (scheme, _), members in quorums.items())


def _common_end(lists: list[ScannedPartition], reverse: bool) -> bytes | None:
    ends = [scanned.keys[-1].key for scanned in lists if not scanned.complete]
    return (max(ends) if reverse else min(ends)) if ends else None


def merge_partition(lists: list[ScannedPartition], reverse: bool = False) -> tuple[list[ScannedKey], bytes | None]:
    """Merge several replicas' lists of one partition. Also returns the last key that all lists cover, or None if all
    reach the end of the partition.

    A merged key is live if any replica lists it as live, and has `UNKNOWN_DIGEST` unless all list the same digest.
    """
    end = _common_end(lists, reverse)
    if all(scanned.keys == lists[0].keys for scanned in lists[1:]):
        return lists[0].keys, end
    by_key: dict[bytes, list[ScannedKey]] = {}
    for scanned in lists:
        for item in scanned.keys:
            if end is None or (item.key >= end if reverse else item.key <= end):
                by_key.setdefault(item.key, []).append(item)
    merged = []
    for key in sorted(by_key, reverse=reverse):
        items = by_key[key]
        first = items[0]
        if items.count(first) == len(lists):
            merged.append(first)
        else:
            merged.append(ScannedKey(key, UNKNOWN_DIGEST, any(item.live for item in items)))
    return merged, end
