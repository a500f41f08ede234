"""Encodes replies with many elements in steps, so that other requests can run in between."""

from collections.abc import Callable

from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.data import slices
from quorate.data.session import Operation
from quorate.data.workspaces.operations import done


def array[T](
    call: Call, items: list[T], encode: Callable[[T], bytes], header: bytes = b"", step: int = slices.ITEMS_PER_STEP
) -> Operation[bytes]:
    """Encode an array with one element per item. `header`, if given, replaces the array's header. If `items` is long,
    the list is emptied as it is encoded."""
    header = header or b"*%d\r\n" % len(items)
    if len(items) <= step:
        return done(header + b"".join([encode(item) for item in items]))
    return _array_in_steps(call, items, encode, header, step)


async def _array_in_steps[T](
    call: Call, items: list[T], encode: Callable[[T], bytes], header: bytes, step: int
) -> bytes:
    return b"".join([header, *await slices.convert_slices(call, items, lambda part: b"".join(map(encode, part)), step)])


def members(call: Call, names: list[bytes]) -> Operation[bytes]:
    """Encode a set of bulk strings."""
    return array(call, names, replies.bulk, b"~%d\r\n" % len(names) if call.resp3 else b"")


def fields(call: Call, items: list[tuple[bytes, bytes]]) -> Operation[bytes]:
    """Encode a map of bulk strings."""
    if len(items) <= slices.ITEMS_PER_STEP:
        return done(replies.fields(items, call.resp3))
    header = b"%%%d\r\n" % len(items) if call.resp3 else b"*%d\r\n" % (2 * len(items))
    return array(call, items, lambda item: replies.bulk(item[0]) + replies.bulk(item[1]), header)


def pairs[T](call: Call, items: list[T], encode: Callable[[T], bytes]) -> Operation[bytes]:
    """Encode two elements per item: as an array of pairs in RESP3, and as one flat array in RESP2."""
    if call.resp3:
        return array(call, items, lambda item: b"*2\r\n" + encode(item))
    return array(call, items, encode, b"*%d\r\n" % (2 * len(items)))
