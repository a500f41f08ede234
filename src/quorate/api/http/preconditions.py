"""The header fields of conditional and partial requests (RFC 9110, §13 and §14), without IO."""

import re
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import Final, NamedTuple

from quorate.base.errors import CallerError

ETAGS_MAX: Final = 64
_ETAG_PATTERN: Final = r'(W/)?"([^"\x00-\x20\x7f]*)"'
_ETAG_LIST_PATTERN: Final = re.compile(rf"[ \t,]*(?:{_ETAG_PATTERN}[ \t]*(?:,[ \t,]*|$))*")
_BYTE_RANGE_PATTERN: Final = re.compile(r"bytes=[ \t]*([0-9]{0,30})-([0-9]{0,30})[ \t]*", re.IGNORECASE)


class Tags(NamedTuple):
    """The value of If-Match or If-None-Match."""

    strong: tuple[str, ...] = ()
    weak: tuple[str, ...] = ()
    wildcard: bool = False

    def match_strongly(self, tag: str | None) -> bool:
        """True if the list matches `tag` by strong comparison. `tag` is None if the key does not exist."""
        return tag is not None and (self.wildcard or tag in self.strong)

    def match_weakly(self, tag: str | None) -> bool:
        return self.match_strongly(tag) or tag in self.weak


def parse_read_etags(field: bytes) -> Tags:
    """Parse the entity tags in a read's header. Malformed tags are skipped."""
    text = field.decode("latin-1").strip()
    found = re.findall(_ETAG_PATTERN, text)[:ETAGS_MAX]
    strong, weak = [tag for prefix, tag in found if not prefix], [tag for prefix, tag in found if prefix]
    return Tags(tuple(strong), tuple(weak), text == "*")


def parse_write_etags(field: bytes) -> Tags:
    """Parse the entity tags in a write's header. Raises `CallerError` if one is malformed, because skipping it could
    let the write pass a condition that should fail."""
    tags, text = parse_read_etags(field), field.decode("latin-1")
    if not tags.wildcard and not (0 < text.count('"') <= 2 * ETAGS_MAX and _ETAG_LIST_PATTERN.fullmatch(text)):
        raise CallerError(f'If-Match and If-None-Match take * or up to {ETAGS_MAX} ETags in quotes, such as "AZKB…"')
    return tags


def parse_http_date(field: bytes) -> int | None:
    """Parse an HTTP date. Returns None if it is invalid, in which case the header must be ignored."""
    try:
        date = parsedate_to_datetime(field.decode("latin-1"))
        return int((date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp())
    except ValueError, OverflowError:
        return None


def is_unchanged(match: Tags | None, since_s: int | None, tag: str | None, modified_ms: int) -> bool:
    """True if the value passes If-Match, or passes If-Unmodified-Since if the request has no If-Match."""
    if match is not None:
        return match.match_strongly(tag)
    return since_s is None or tag is None or modified_ms // 1000 <= since_s


def parse_byte_range(field: bytes, length: int) -> range | None:
    """The bytes that a Range header selects, possibly none. Returns None if the header is to be ignored, as with
    several ranges."""
    found = _BYTE_RANGE_PATTERN.fullmatch(field.decode("latin-1"))
    if found is None or not any(found.groups()):
        return None
    first, last = found.groups()
    if not first:
        return range(max(0, length - int(last)), length) if length or not int(last) else None
    if last and int(last) < int(first):
        return None
    return range(min(int(first), length), min(length, int(last) + 1) if last else length)
