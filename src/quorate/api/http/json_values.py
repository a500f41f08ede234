"""Decides which stored values a response may embed as JSON.

A content type proves nothing, because APPEND can break a value, and early releases checked none. Parsing a large value
costs as much as the rest of its read, so each version is parsed once. `functools.lru_cache` would keep the value too.
"""

from collections import OrderedDict
from typing import Final

from quorate.base.limits import KIB
from quorate.data.typed.json_check import declares_json, is_utf8_json
from quorate.data.typed.typed_values import is_typed
from quorate.dynamo.versions.record import Sibling

_VERDICTS_MAX: Final = 4_096
_SMALL_VALUE_BYTES_MAX: Final = 2 * KIB
_verdicts: Final[OrderedDict[tuple[object, ...], bool]] = OrderedDict()
"""Whether each large value is JSON, by its key and version. The one that was read last comes last."""


def is_json(key_hash: int, sibling: Sibling) -> bool:
    """True if the value is JSON, and has the content type of JSON or of a collection."""
    if not (declares_json(sibling.content_type) or is_typed(sibling.content_type)):
        return False
    if len(sibling.value) <= _SMALL_VALUE_BYTES_MAX:
        return is_utf8_json(sibling.value)
    version = (key_hash, sibling.actor, sibling.counter, sibling.time, len(sibling.value))
    verdict = _verdicts.pop(version, None)
    if verdict is None:
        verdict = is_utf8_json(sibling.value)
    _verdicts[version] = verdict
    if len(_verdicts) > _VERDICTS_MAX:
        _verdicts.popitem(last=False)
    return verdict
