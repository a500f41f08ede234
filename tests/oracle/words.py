"""The placeholders (words in lower case) in the lines of `families/`."""

from collections.abc import Callable
from random import Random

Word = Callable[[Random], bytes]
REPEATED_MAX = 3


def one_of(*texts: bytes | str | int) -> Word:
    """Return a placeholder that draws one of `texts`, each with equal probability."""
    encoded = [text if isinstance(text, bytes) else str(text).encode() for text in texts]
    return lambda random: encoded[int(random.random() * len(encoded))]


WORDS: dict[str, Word] = {
    "key": one_of("a", "b", "c", "d", "{t}1", "{t}2", "carts:alice", "carts:bob"),
    "value": one_of("", "x", "hello", "hello world", "0", "7", "-12", "1.5", b"\xff\x00\r\n", "ohmytext", "mynewtext"),
    "number": one_of(-1, 0, 1, 2, 3, 5, 100),
    "fraction": one_of("0.1", "-0.5", "2.25", "1", "3.0"),
    "index": one_of(-100, -5, -2, -1, 0, 1, 3, 4, 10, 1000),
    "lifetime": one_of(10_000, 50_000, 2_000_000),
    "lifetime_ms": one_of(10_000_000, 50_000_000, 2_000_000_000),
    "past": one_of(-1, 0, -1000),
    "unix": one_of(4_000_000_000, 4_000_050_000),
    "unix_ms": one_of(4_000_000_000_000, 4_000_050_000_000),
    "junk": one_of("", "x", "1.5", "99999999999999999999", " 1", "0x1", "1e3", "+1"),
}


class Line:
    """A command template from `families/`, whose lower-case words are placeholders."""

    def __init__(self, text: str, words: dict[str, Word]) -> None:
        self.text = text
        self._parts: list[tuple[Word, bool]] = []
        for part in text.split():
            word, repeated = (part[:-1], True) if part.endswith("+") and len(part) > 1 else (part, False)
            if word == word.lower() and word.replace("_", "").isalpha():
                self._parts.append((words[word], repeated))
            else:
                self._parts.append((one_of(word), repeated))

    def draw(self, random: Random) -> list[bytes]:
        """Return a random command for this line."""
        return [
            word(random)
            for word, repeated in self._parts
            for _ in range(1 + int(random.random() * REPEATED_MAX) if repeated else 1)
        ]


def parse_lines(text: str, words: dict[str, Word] | None = None) -> list[Line]:
    known = {**WORDS, **(words or {})}
    return [Line(line.strip(), known) for line in text.splitlines() if line.strip()]
