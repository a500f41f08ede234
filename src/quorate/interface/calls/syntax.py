"""The syntax of an operator's command, such as `KV.SWAP ROLLBACK bucket [undo_id] [FORCE]`.

| part | meaning |
|---|---|
| `ROLLBACK` | a fixed word, in any case |
| `name`, `[name]` | a field of the call, in this position |
| `name...`, `[name...]` | a field that takes all further words, apart from a final flag |
| `[FORCE]` | the flag in the field `force` |
| `[LIMIT name]` | a field after a keyword |

Flags and keywords come last, in any order.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

Words = dict[str, list[bytes]]
"""The words of each field that a command sets. A flag has none."""


class Part(NamedTuple):
    keyword: bytes
    field: str
    is_optional: bool
    size: int | None
    """The number of words in its value, or None for all that are left."""


def _parse_part(text: str) -> Part:
    is_optional = text.startswith("[")
    first, *rest = text.strip("[]").split()
    if not first.isupper():
        return Part(b"", first.removesuffix("..."), is_optional, None if first.endswith("...") else 1)
    return Part(first.encode(), rest[0] if rest else first.lower() if is_optional else "", is_optional, len(rest))


class Syntax:
    def __init__(self, text: str) -> None:
        self.parts = [_parse_part(part) for part in re.findall(r"\[.*?\]|\S+", text)]
        self._options = {part.keyword: part for part in self.parts if part.keyword and part.is_optional}
        self._positions = [part for part in self.parts if part.keyword not in self._options]

    def split(self, words: Sequence[bytes]) -> Words | None:
        """Assign the `words` of a command to the fields. Returns None if they have another form."""
        found: Words = {}
        at = 0
        for part in self._positions:
            end = at + 1 if part.size is not None else len(words) - self._is_option(words[-1])
            if not at < end <= len(words) or (part.is_optional and self._is_option(words[at])):
                if part.is_optional:
                    continue
                return None
            if part.field:
                found[part.field] = list(words[at:end])
            elif words[at].upper() != part.keyword:
                return None
            at = end
        while at < len(words):
            option = self._options.get(words[at].upper())
            if option is None or option.field in found or (end := at + 1 + (option.size or 0)) > len(words):
                return None
            found[option.field], at = list(words[at + 1 : end]), end
        return found

    def join(self, fields: Mapping[str, list[bytes]]) -> list[bytes]:
        """The reverse of `split`."""
        given = [part for part in self.parts if part.field in fields or not part.field]
        return [word for part in given for word in [part.keyword] * bool(part.keyword) + fields.get(part.field, [])]

    def _is_option(self, word: bytes) -> bool:
        return bool(self._options) and word.upper() in self._options
