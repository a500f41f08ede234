"""Shortens long host names on screen by removing their common suffix.

Names such as quorate-17.quorate.production.svc.cluster.local would fill a table. Commands that take a node name also
accept the short one (`node.membership.workers`). Commands in `backquotes` stay unchanged, because they may contain
addresses.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

_FIELDS = ("name", "host", "client_address", "peer_address")


def shortened(document: Any) -> tuple[Any, list[str]]:
    """Return `document` with the common domain removed from its names, hosts and addresses, and the removed domains."""
    found: dict[str, set[str]] = {field: set() for field in _FIELDS}
    for field, text in _texts(document):
        found[field].add(text.rpartition(":")[0] if field.endswith("_address") else text)
    ends = sorted({end for names in found.values() if (end := common_end(names))}, key=len, reverse=True)
    if not ends:
        return document, []
    pattern = re.compile(rf"(?<=[\w-])(?:{'|'.join(map(re.escape, ends))})(?![\w-])")
    return _without(document, pattern), ends


def common_end(names: Iterable[str]) -> str:
    """The domain that these host names share, with its dot. Empty if there is none, or if they are IP addresses."""
    labels = [name.split(".") for name in names]
    shared = 0
    while len(labels) > 1 and all(len(each) > shared + 1 for each in labels):
        if len({each[-1 - shared] for each in labels}) > 1:
            break
        shared += 1
    if not shared or labels[0][-1].isdigit():
        return ""
    return "." + ".".join(labels[0][-shared:])


def _texts(document: Any) -> Iterator[tuple[str, str]]:
    """Yield the name and value of every field in `document` that contains a host name."""
    for value in document.values() if isinstance(document, dict) else document:
        if isinstance(value, dict | list):
            yield from _texts(value)
    if isinstance(document, dict):
        for field in _FIELDS:
            if isinstance(document.get(field), str):
                yield field, document[field]


def _without(document: Any, pattern: re.Pattern[str]) -> Any:
    if isinstance(document, str):
        parts = document.split("`")
        parts[::2] = [pattern.sub("", part) for part in parts[::2]]
        return "`".join(parts)
    if isinstance(document, list):
        return [_without(each, pattern) for each in document]
    if isinstance(document, dict):
        return {_without(name, pattern): _without(value, pattern) for name, value in document.items()}
    return document
