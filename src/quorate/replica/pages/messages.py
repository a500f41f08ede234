"""The messages that move pages between nodes. A large collection is stored outside its record, as a tree of pages."""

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
    """Sends the new pages of a record ahead of the record, children first. There is no reply."""

    key: StorageKey
    sources: Annotated[list[PageId], Meta(max_length=PAGES_PUSHED_MAX)]
    """The roots of older trees, which contain the record's remaining pages."""
    pages: Annotated[list[Body], Meta(max_length=PAGES_PUSHED_MAX)]
    entry: Annotated[bytes, Meta(max_length=PAGE_ENTRY_BYTES_MAX)] = b""
    """A log entry with patches for the new pages, sent instead of `pages` (`values.pages.page_log`)."""

    checks_key = True

    def weigh(self) -> int:
        """The estimated size of this message in bytes."""
        return LIGHT_BYTES + len(self.entry) + 20 * len(self.sources) + 5 * len(self.pages) + sum(map(len, self.pages))


class PagesOffer(PeerMessage, frozen=True, tag=73):
    """Asks a replica to fetch and keep the trees that the sender is building for a write."""

    id: Count
    key: StorageKey
    roots: PageIds
    holder: Annotated[int, Meta(ge=1)]
    """Identifies the tree under construction. `roots` replaces any earlier offer with the same number."""

    replies = (WriteReply,)
    checks_key = True


class PagesReply(PeerReply, frozen=True, tag=72):
    """The requested pages that the sender has, as many as fit into one reply."""

    pages: Annotated[list[Body], Meta(max_length=PAGES_ASKED_MAX)]


class PagesAsk(PeerMessage, frozen=True, tag=71):
    """Asks a replica for some pages of a large collection."""

    id: Count
    key: StorageKey
    pages: PageIds
    roots: PageIds
    """The roots of the trees that are being read. The receiver protects them from garbage collection for a while."""
    ends: bool
    """If true, also send the first and the last page of each level below the requested ones."""

    replies = (PagesReply,)
    checks_key = True


class PagesRead(PagesAsk, frozen=True, tag=103):
    """Asks another region for pages that a client waits for, so the reply passes a backlog. Since level 13."""
