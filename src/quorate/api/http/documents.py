"""The JSON documents that several handlers share. Their types validate requests, and supply the OpenAPI schemas.

Bucket names and keys are bytes. In JSON they are strings if they are valid UTF-8, and `{"base64": …}` otherwise. So the
usual case is easy to read, and no reader has to undo an escaping.
"""

from typing import Annotated

import msgspec

from quorate.dynamo.ring.buckets import TTL_S_MAX

Seconds = Annotated[int, msgspec.Meta(ge=0, le=TTL_S_MAX)]
Timestamp = Annotated[str, msgspec.Meta(extra_json_schema={"format": "date-time"})]


class Base64(msgspec.Struct, frozen=True):
    """Bytes that are not UTF-8 text."""

    base64: bytes


Name = str | Base64


def name_of(raw: bytes) -> Name:
    """The JSON form of a bucket name or key."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return Base64(raw)


def bytes_of(name: Name) -> bytes:
    return name.encode() if isinstance(name, str) else name.base64


class SiblingDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """One of several concurrent values."""

    content_type: str
    last_modified: str
    value: str | msgspec.UnsetType = msgspec.UNSET
    """The value, if it is UTF-8 text."""
    value_base64: bytes | msgspec.UnsetType = msgspec.UNSET
    """The value in base64, if it is not UTF-8 text."""
    expires: str | msgspec.UnsetType = msgspec.UNSET
    """When the value expires, as in RFC 3339. Absent if it never does."""


class SiblingsDocument(msgspec.Struct, frozen=True):
    """All concurrent values of a key. A put with this context replaces all of them."""

    context: str
    siblings: list[SiblingDocument]


class ValueDocument(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """One value of a key, in exactly one of `json`, `text` and `base64`. A put ignores `last_modified`."""

    json: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    text: str | msgspec.UnsetType = msgspec.UNSET
    base64: bytes | msgspec.UnsetType = msgspec.UNSET
    content_type: str = ""
    last_modified: Timestamp | msgspec.UnsetType = msgspec.UNSET


class KeyDocument(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A key's values: none, one or several. A read has all three fields, and `expires` is null for never.

    A put has one sibling, or none to delete. It replaces the values that `context` covers, and without one nothing. It
    can repeat or omit `expires`, but only `?ttl=` changes the key's TTL.
    """

    context: str = ""
    siblings: list[ValueDocument]
    expires: Timestamp | msgspec.UnsetType | None = msgspec.UNSET


class RangeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A key, with its context and siblings if the request has asked for `values`."""

    key: Name
    context: str | msgspec.UnsetType = msgspec.UNSET
    siblings: list[SiblingDocument] | msgspec.UnsetType = msgspec.UNSET
