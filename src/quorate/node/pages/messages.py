"""The messages that move pages between nodes."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    PAGE_ENTRY_BYTES_MAX,
    PAGES_ASKED_MAX,
    PAGES_PUSHED_MAX,
)
from quorate.base.ranges import (
    Body,
    Count,
    StorageKey,
)
from quorate.dynamo.quorum.messages import WriteReply
from quorate.net.messages import LIGHT_BYTES, PeerMessage, PeerReply
from quorate.storage.element_types import PageId

PageIds = Annotated[list[PageId], Meta(max_length=PAGES_ASKED_MAX)]


class PagesPush(PeerMessage, frozen=True, tag=70):
    """The new pages of a record that follows, children first (`node.pages.replica.transfer`). Not answered."""

    key: StorageKey
    sources: Annotated[list[PageId], Meta(max_length=PAGES_PUSHED_MAX)]
    """The roots of the trees that have all other pages of the record."""
    pages: Annotated[list[Body], Meta(max_length=PAGES_PUSHED_MAX)]
    entry: Annotated[bytes, Meta(max_length=PAGE_ENTRY_BYTES_MAX)] = b""
    """Their patches, in place of `pages` (`node.pages.page_log`)."""

    checks_key = True

    def weigh(self) -> int:
        return LIGHT_BYTES + len(self.entry) + 20 * len(self.sources) + 5 * len(self.pages) + sum(map(len, self.pages))


class PagesOffer(PeerMessage, frozen=True, tag=73):
    """Fetch and keep the trees that the sender is building for a write. The answer is a `WriteReply`."""

    id: Count
    key: StorageKey
    roots: PageIds
    holder: Annotated[int, Meta(ge=1)]
    """Names the build. Its earlier trees are not needed any more."""

    replies = (WriteReply,)
    checks_key = True


class PagesReply(PeerReply, frozen=True, tag=72):
    """Those of the pages that the sender has, and that fit into one reply."""

    pages: Annotated[list[Body], Meta(max_length=PAGES_ASKED_MAX)]


class PagesAsk(PeerMessage, frozen=True, tag=71):
    id: Count
    key: StorageKey
    pages: PageIds
    roots: PageIds
    """Of the trees that are being read: the receiver keeps them for a while."""
    ends: bool
    """Also send the first and the last page of each level below."""

    replies = (PagesReply,)
    checks_key = True
