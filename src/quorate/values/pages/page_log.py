"""A log of one key's newest pages, so that a busy key need not store pages that the next write replaces.

A write changes one row in each of up to ten pages, and the next write replaces most of them again. So a busy key gets
one small *entry* per write, with a patch for each new page. Periodically the entries are *sealed*, or marked for
removal, and only the pages that are still needed seconds later are built and stored (`node.upkeep.page_collector`).

An entry is the number of its pages (1 byte), their ids, and a MessagePack list of their patches. The page to which a
patch applies, its *base*, is stored or is in an earlier entry. Each page that is built is checked against its id.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.values.pages.page_set import ID_BYTES, PAGE_KEY_PREFIX, Edit, NewPage, apply_page_edits, id_of

LOG_KEY_PREFIX: Final = PAGE_KEY_PREFIX + b"\xfe"
"""The prefix of log entries in the engine. They sort after all pages."""
LOG_KEYS_END: Final = PAGE_KEY_PREFIX + b"\xff"
ENTRY_PAGES_MAX: Final = 64
_ENTRY_NUMBER_BYTES: Final = 8
_WHOLE_PAGE_INTERVAL: Final = 32
"""On average, one page in this many is logged whole, to keep chains of patches short."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_list: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_patch: Final = msgspec.msgpack.Decoder(tuple[bytes, list[Edit]]).decode

FindPage = Callable[[bytes], bytes | None]
"""Returns the encoded page with the given id, or None."""


def log_prefix(key: bytes) -> bytes:
    return LOG_KEY_PREFIX + len(key).to_bytes(2, "big") + key


def entry_key(key: bytes, number: int) -> bytes:
    return log_prefix(key) + number.to_bytes(_ENTRY_NUMBER_BYTES, "big")


def split_entry_key(stored_key: bytes) -> tuple[bytes, int]:
    """The storage key and the entry's number in a key that `entry_key` has made."""
    return stored_key[len(LOG_KEY_PREFIX) + 2 : -_ENTRY_NUMBER_BYTES], int.from_bytes(
        stored_key[-_ENTRY_NUMBER_BYTES:], "big"
    )


def encode_entry(ids: list[bytes], pages: list[NewPage]) -> bytes:
    """Encode a log entry for at most `ENTRY_PAGES_MAX` new pages."""
    patches: list[object] = []
    for place, made in enumerate(pages):
        # The draw depends on both ids, because a queue returns to the same page after each push and pop.
        if made.base and (ids[place][-1] ^ made.base[-1]) % _WHOLE_PAGE_INTERVAL:
            patches.append((made.base, made.edits))
        else:
            patches.append((b"", [(0, 0, made.encoded)]))
    return b"".join([len(ids).to_bytes(1, "big"), *ids, _encode(patches)])


def page_ids_in(entry: bytes) -> list[bytes]:
    end = min(1 + entry[0] * ID_BYTES, len(entry) - ID_BYTES + 1) if entry else 0
    return [entry[at : at + ID_BYTES] for at in range(1, end, ID_BYTES)]


def pages_in(entry: bytes, find: FindPage) -> dict[bytes, bytes]:
    """Build the pages of one log entry, and return them by id. Skips those whose base page `find` does not have."""
    log, ids = PageLog(), page_ids_in(entry)
    log.add(0, entry, ids)
    return {page: encoded for page in ids if (encoded := log.built(page, find))}


def _find_no_page(page: bytes) -> None:
    return None


class PageLogEntry:
    """One stored entry of the log, with the patches of one or more pages."""

    __slots__ = ("encoded", "number")

    def __init__(self, number: int, encoded: bytes) -> None:
        self.number = number
        self.encoded = encoded

    def patch_of(self, page: bytes) -> tuple[bytes, list[Edit]]:
        """The id of the page's base (empty if logged whole), and the edits to it. Raises `msgspec.DecodeError`."""
        encoded = self.encoded
        place, patches = (encoded.find(page, 1) - 1) // ID_BYTES, _decode_list(encoded[1 + encoded[0] * ID_BYTES :])
        if place >= len(patches):
            raise msgspec.DecodeError("the entry has fewer patches than ids")
        return _decode_patch(patches[place])


class PageLog:
    """The log entries of one key, in memory."""

    __slots__ = ("entries", "needed", "pages", "sealed")

    def __init__(self) -> None:
        self.entries: list[PageLogEntry] = []
        """The entries, oldest first."""
        self.pages: dict[bytes, PageLogEntry] = {}
        """Maps the id of a page to the first entry that has it."""
        self.sealed = 0
        """Entries with lower numbers are *sealed*: they are marked for removal."""
        self.needed: dict[bytes, None] = {}
        """The pages that must be built and stored before any entry is removed. Their descendants in the log are needed
        too."""

    def add(self, number: int, encoded: bytes, ids: list[bytes]) -> None:
        entry = PageLogEntry(number, encoded)
        self.entries.append(entry)
        for page in ids:
            if self.pages.setdefault(page, entry) is not entry:
                self.use(page)

    def use(self, page: bytes) -> None:
        """Make sure that `page` and its descendants are stored before the entries that are now sealed are removed."""
        entry = self.pages.get(page)
        if entry is not None and entry.number < self.sealed:
            self.needed[page] = None

    def built(self, page: bytes, stored: FindPage, cached: FindPage = _find_no_page) -> bytes | None:
        """Build a logged page from its patches. Returns None if an entry is damaged, or if a page to which a patch
        applies is missing."""
        chain: list[list[Edit]] = []
        base, entry = page, self.pages[page]
        while True:
            try:
                base, edits = entry.patch_of(base)
            except msgspec.DecodeError:
                return None
            chain.append(edits)
            encoded = cached(base) if base else b""
            if encoded is not None:
                break
            earlier = self.pages.get(base)
            # If no earlier entry has the base, read it from storage.
            if earlier is None or earlier.number >= entry.number:
                encoded = stored(base)
                break
            entry = earlier
        if encoded is None:
            return None
        for edits in reversed(chain):
            encoded = apply_page_edits(encoded, edits)
        return encoded if id_of(encoded) == page else None
