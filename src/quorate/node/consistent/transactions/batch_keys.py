"""Names the *batch keys*, which store the completion records of this node's program batches.

The record holds a batch's replies, so that a resend does not run it twice (`node.consistent.groups.batches`). A batch
key must be in the batch's group, so that one entry has both the writes and the record. Like any write, a batch goes to
the leader of the key that stores its record. So a resend finds the record even after the group has split.

Each batch in flight has its own key, so a waiting batch delays no other, and a key stores only one batch's replies.
"""

from typing import Final

from quorate.base.keyspace import BATCH_KEY_PREFIX
from quorate.base.limits import SLOTS
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.service import Groups
from quorate.values.intent_types import KeyName
from quorate.values.transactions.protocol import Group

_CACHED_KEYS_MAX: Final = 16_384


class BatchKeys:
    """Finds and caches the names of batch keys that hash to a given replica group."""

    def __init__(self, node: NodeContext, groups: Groups) -> None:
        self._node = node
        self._groups = groups
        self._ring_version = 0
        self._cached_keys: dict[tuple[bytes, Group, int], bytes] = {}

    def key_for_record(self, bucket: bytes, group: Group, slot: int) -> KeyName:
        """Return the key in `bucket` and `group` that stores the completion record of the batch in `slot`."""
        version = self._node.view.version
        if version != self._ring_version or len(self._cached_keys) >= _CACHED_KEYS_MAX:
            self._ring_version, self._cached_keys = version, {}
        name = self._cached_keys.get((bucket, group, slot))
        if name is None:
            name = self._cached_keys[bucket, group, slot] = self._find_key_in_group(bucket, group, slot)
        return bucket, name

    def _find_key_in_group(self, bucket: bytes, group: Group, slot: int) -> bytes:
        """Try key names until one hashes to `group`. If a new ring has no such group, the last name is returned, and
        the leader declines the batch."""
        node = self._node
        view = node.view.bucket(bucket)
        for number in range(min(SLOTS, 16 * len(view.placements))):
            name = b"%b%d %d %d" % (BATCH_KEY_PREFIX, node.ports.number, slot, number)
            if self._groups.voters_of(node.place(view, bucket, name)[1]) == group:
                break
        return name
