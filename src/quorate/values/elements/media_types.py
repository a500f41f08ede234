"""The content types of whole collections (`data.typed.typed_values`)."""

from typing import Final

from quorate.values.elements.elements import HASH, HYPERLOGLOG, LIST, SET, SORTED_SET, STREAM

MEDIA_TYPES: Final = {
    HASH: "application/vnd.quorate.hash+json",
    HYPERLOGLOG: "application/vnd.quorate.hyperloglog+json",
    LIST: "application/vnd.quorate.list+json",
    SET: "application/vnd.quorate.set+json",
    SORTED_SET: "application/vnd.quorate.sorted-set+json",
    STREAM: "application/vnd.quorate.stream+json",
}
