"""Stores the pages of a large collection while this node builds it, and offers them to the key's replicas.

The replicas fetch the pages as they are built, so the final write (`values.pages.adoption`) need not send any pages. A
replica that falls behind is skipped, and fetches the pages when it gets the record.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.limits import PAGED_KEYS_NOTED_MAX, PAGES_KEPT_MS, PAGES_REPLY_BYTES_MAX
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.versions.actor import EPOCH_MASK, make_actor
from quorate.dynamo.versions.record_types import Actor, Dot, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.net.messages import Status
from quorate.net.waits import pause, run
from quorate.node.common.context import NodeContext
from quorate.replica.pages.messages import PagesOffer
from quorate.values.pages.adoption import BUILDER_MEMBER_NUMBER, Adoption
from quorate.values.pages.layout import roots_of
from quorate.values.pages.page_set import PageSet

_OFFER_TIMEOUT_MS: Final = PAGES_KEPT_MS // 2
"""How long a replica may take to fetch offered pages. It must finish well before this node garbage-collects them."""


class TreeBuilder:
    """Starts a page tree for each new large collection, and chooses its dot (actor and counter). Implements
    `values.pages.adoption.Builder`."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.fanout = node.ports.options.page_fanout
        self._last_dot_by_key: dict[bytes, Dot] = {}
        """The dot (actor and counter) of the last collection built for each key. Its actor is reused, so that the key's
        version vector does not grow.
        """

    def begin(self, key: bytes, clock: VersionVector, time: int) -> _NewTree:
        """Begin a new page tree for `key`."""
        node = self._node
        actor, counter = self._last_dot_by_key.pop(key, (0, 0))
        if actor not in clock or end_of_block(clock[actor]) != end_of_block(counter):
            actor, counter = make_actor(BUILDER_MEMBER_NUMBER, node.ports.rng.below(EPOCH_MASK)), 0
        counter = end_of_block(counter) + 1
        self._last_dot_by_key[key] = (actor, counter)
        if len(self._last_dot_by_key) > PAGED_KEYS_NOTED_MAX:
            del self._last_dot_by_key[next(iter(self._last_dot_by_key))]
        return _NewTree(node, key, (actor, counter, node.storage.new_versions.time_after(time)))

    def discard(self, key: bytes, refused: Adoption) -> None:
        """Take back the counter of a refused tree, so that the key's next tree can reuse it."""
        if refused.top is not None and self._last_dot_by_key.get(key) == (refused.top.actor, refused.counter):
            self._last_dot_by_key[key] = (refused.top.actor, refused.counter - 1)

    def keep(self, pages: PageSet) -> None:
        """Protect the trees that `pages` reads from garbage collection."""
        selected = [root for _, top in (pages.selections or {}).values() if top for root in roots_of((top,))]
        storage, roots = self._node.storage, [*pages.roots, *selected]

        def keep_roots(_: bool) -> None:
            with suppress(StorageError):  # The next read will fail with the same error.
                for root in roots:
                    storage.pages.keeps(pages.key, root)

        storage.cold_reads.when_warm(lambda: storage.cold_pages.stored(pages.key, roots), keep_roots)


class _NewTree:
    """Stores the pages of a tree under construction, and offers them to the key's other replicas. Implements
    `values.pages.adoption.NewTree`."""

    def __init__(self, node: NodeContext, key: bytes, event: tuple[Actor, int, int]) -> None:
        self._node = node
        self.pages = node.storage.pages.of(key)
        self.event = event
        self._unoffered_bytes = 0
        self._failed_replicas: list[int] = []

    def save(self, roots: list[bytes], is_complete: bool, reply: Callable[[str], None]) -> None:
        run(self._save_and_offer(roots, is_complete), reply)

    async def _save_and_offer(self, roots: list[bytes], is_complete: bool) -> str:
        node, key, holder = self._node, self.pages.key, self.event[0]
        if node.read_only_mode.reason:
            return f"this node is read-only: {node.read_only_mode.reason}"
        try:
            self._unoffered_bytes += node.storage.pages.save(self.pages, holder, roots)
        except StorageError as error:
            return f"this node's disk failed: {error}"
        await pause(node.ports, 0)
        if self._unoffered_bytes >= (1 if is_complete else PAGES_REPLY_BYTES_MAX):
            self._unoffered_bytes = 0
            peers, replicas = node.peers, node.view.placement_of(key).other_write_replicas
            asked = [one for one in replicas if one not in self._failed_replicas and peers.usable(one)]
            found = await answers(peers, asked, lambda id_: PagesOffer(id_, key, roots, holder), _OFFER_TIMEOUT_MS)
            self._failed_replicas += [one for one in asked if one not in found or found[one].status != Status.OK]
        return ""
