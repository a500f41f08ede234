"""The import from Redis reads lists and streams in pages whose length adapts to the size of their elements."""

from typing import Any

import hiredis
import pytest

from quorate.base.limits import COLLECTION_READ_BYTES_MAX, MIB
from quorate.cli.import_export.redis.servers import FIRST_PAGE_ELEMENTS, Command, PageSizer, Server, pages

LARGE_ELEMENT = bytes(4 * MIB)


class RedisWithOneList(Server):
    def __init__(self, elements: list[bytes]) -> None:
        self.elements = elements

    def ask(self, *words: bytes) -> Any:
        page = self.elements[int(words[0]) :][: int(words[1])]
        return (
            hiredis.ReplyError("ERR too large; code=read-too-large")
            if sum(map(len, page)) > COLLECTION_READ_BYTES_MAX
            else page
        )


def page_request(done: int, last: Any, count: int) -> Command:
    return b"%d" % done, b"%d" % count


@pytest.mark.parametrize(("small", "large"), [(0, 0), (FIRST_PAGE_ELEMENTS, 0), (2_000, 0), (0, 40), (700, 40)])
def test_paged_reads_from_redis_return_every_element_once(small: int, large: int) -> None:
    server = RedisWithOneList([b"%d" % number for number in range(small)] + [LARGE_ELEMENT] * large)
    found = list(pages(server, server.ask(*page_request(0, None, FIRST_PAGE_ELEMENTS)), page_request, PageSizer()))
    assert [element for page in found for element in page] == server.elements
    assert len(found) < 40 + small // 100 + large
