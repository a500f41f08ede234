"""Encodes and decodes the body of a frame, which is a msgpack list of messages. An empty list is a ping.

msgspec checks every type and range while it decodes. It allocates memory only for the elements that are present, so a
peer cannot exhaust memory by declaring a huge list.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from operator import or_
from types import GenericAlias, ModuleType
from typing import Annotated, Any, Final

import msgspec

from quorate.base.errors import PeerError
from quorate.base.limits import KIB, PEER_OUTPUT_BYTES_MAX
from quorate.net.framing import BODY_BYTES_MAX, Body
from quorate.net.messages import LIGHT_BYTES, PeerMessage

MESSAGES_MAX: Final = PEER_OUTPUT_BYTES_MAX // LIGHT_BYTES
"""The most messages in one frame. A sender's queue cannot hold more."""
MESSAGE_BYTES_MAX: Final = BODY_BYTES_MAX - LIGHT_BYTES
"""The size of the largest message that fits in a frame."""
LARGE_BODY_BYTES: Final = 256 * KIB
"""Bodies of at least this size are decoded one message at a time, because decoded messages take far more memory."""
_ELEMENT_BYTES: Final = 48
"""Maximum encoding overhead of one element of a collection, or of one change to it."""
_ENTRY_BYTES: Final = 64
"""Maximum encoding overhead of one entry of a replica group's log, and of each record in it."""

encode_messages: Final = msgspec.msgpack.Encoder().encode
PING: Final = encode_messages([])
"""The body of a ping frame: an empty list of messages."""


class Codec:
    """Decodes messages and estimates their size. It accepts every tagged subclass of `PeerMessage` in `modules`."""

    def __init__(self, *modules: ModuleType) -> None:
        kinds: list[Any] = [kind for module in modules for kind in vars(module).values() if _is_message_type(kind)]
        self.union: Any = reduce(or_, kinds)
        """The union of the message types."""
        self._decode_list = _list_decoder(self.union)
        self._decode_one = msgspec.msgpack.Decoder(self.union).decode
        self._split_list = _list_decoder(msgspec.Raw)
        self._has_body_by_type: dict[type, bool] = {
            kind: "body" in kind.__struct_fields__ for kind in kinds if kind.is_light
        }

    def decode(self, body: Body) -> list[PeerMessage]:
        """Return the messages in `body`. Raises `PeerError` if it holds anything else."""
        try:
            messages: list[PeerMessage] = self._decode_list(body)
            return messages
        except (ValueError, RecursionError) as error:
            # Catching ValueError covers both msgspec's errors and UnicodeDecodeError.
            raise PeerError(f"a peer sent a frame without valid messages: {error}") from error

    def decode_large(self, body: Body) -> Iterator[PeerMessage]:
        """Yield the messages in `body` one at a time. Raises `PeerError` at the first invalid one."""
        try:
            for one in self._split_list(body):
                yield self._decode_one(one)
        except (ValueError, RecursionError) as error:
            raise PeerError(f"a peer sent a frame without valid messages: {error}") from error

    def weigh(self, message: Any) -> int:
        """Return an upper bound on the encoded size of `message`, in bytes."""
        has_body = self._has_body_by_type.get(type(message))
        if has_body is None:
            size_bytes: int = message.weigh()
            return size_bytes
        return LIGHT_BYTES + len(message.body) if has_body else LIGHT_BYTES


def weigh_elements(elements: Sequence[Any]) -> int:
    """Return an upper bound on the encoded size of `elements`, each of which has a `name` and a `value`."""
    size_bytes = 0
    for one in elements:
        name: bytes = one.name
        value = one.value
        size_bytes += _ELEMENT_BYTES + len(name) + (len(value) if isinstance(value, bytes) else 0)
    return size_bytes


def weigh_writes(writes: list[tuple[Any, ...]]) -> int:
    """Return an upper bound on the encoded size of `writes`, each of which has a record as its third field."""
    size_bytes = LIGHT_BYTES * len(writes)
    for write in writes:
        body: bytes = write[2]
        size_bytes += len(body)
    return size_bytes


def weigh_entries(entries: list[Any]) -> int:
    """Return an upper bound on the encoded size of `entries`, whose `records` map keys to bodies."""
    size_bytes = _ENTRY_BYTES * len(entries)
    for entry in entries:
        records: dict[bytes, bytes] = entry.records
        for key, body in records.items():
            size_bytes += _ENTRY_BYTES + len(key) + len(body)
        if entry.publication is not None:
            parts: list[bytes] = entry.publication.parts
            for part in parts:
                size_bytes += 2 * _ENTRY_BYTES + len(part)
    return size_bytes


def _is_message_type(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, PeerMessage) and kind.__struct_config__.tag is not None


def _list_decoder(element: Any) -> Callable[[Any], Any]:
    bounded: Any = Annotated[GenericAlias(list, element), msgspec.Meta(max_length=MESSAGES_MAX)]
    return msgspec.msgpack.Decoder(bounded).decode
