"""A large collection is copied page by page, while its writers go on."""

import pytest

from quorate.data.built_trees import CollectionCopy
from quorate.storage.element_types import Element
from quorate.values.elements.elements import HASH
from quorate.values.pages import layout, tree
from tests.support.clusters.transaction_cluster import TransactionCluster

ROTATE = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('EXPIRE', KEYS[2], 600)"


@pytest.mark.parametrize("step", [1, 7, 200])
def test_copied_rows_form_the_tree_that_assignments_would(step):
    pages = TransactionCluster(1).nodes[1].pages(b"b", b"k")

    def built_by(*event):
        return layout.build_tree(pages, tuple(Element(HASH + b"%03d" % at, *event, bytes(at)) for at in range(200)), 3)

    source = layout.paged_in(built_by(1, 2, 3)).root
    top = None
    for begin in range(0, 200, step):
        top = layout.with_copied_rows(pages, top, list(tree.between(pages, source, begin, begin + step)), (4, 5, 6), 3)
    assert top == built_by(4, 5, 6)


@pytest.mark.extended
@pytest.mark.parametrize(
    "commands",
    [["MULTI", "RENAME b:in b:out", "EXPIRE b:out 600", "EXEC"], [("EVAL", ROTATE, 2, "b:in", "b:out")]],
    ids=["multi", "script"],
)
def test_a_transaction_copies_a_busy_list_once_and_loses_no_push(commands, monkeypatch):
    cluster = TransactionCluster()
    rotator = cluster.client(2)
    writer = cluster.client(3)
    count = writer.call("RPUSH", "b:in", *range(3_000))
    copy_all = CollectionCopy._copy_all_members
    copies = []

    async def copy_slowly(self, *arguments):
        copies.append(self)
        await self._session.pause(1_000)
        return await copy_all(self, *arguments)

    monkeypatch.setattr(CollectionCopy, "_copy_all_members", copy_slowly)
    rotator.send(*commands)
    while not rotator.has_reply():
        began_us = cluster.world.loop.now_us
        assert writer.call("RPUSH", "b:in", count) > 0
        assert cluster.world.loop.now_us - began_us < 100_000
        count += 1
        cluster.world.run(10)
    found = writer.call("LRANGE", "b:out", 0, -1) + writer.call("LRANGE", "b:in", 0, -1)
    assert list(map(int, found)) == list(range(count)) and len(copies) == 1 and writer.call("TTL", "b:out") > 590
