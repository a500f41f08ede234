"""Generates the public classes of the synchronous client from those of the asynchronous one: `make client`.

Edit `client/asynchronous*.py`, never `client/synchronous*.py`. The translation removes `async` and `await`, applies the
differences listed in `MODULES`, and lets ruff tidy the imports and the layout. The results are committed, so that
editors, type checkers and tracebacks show ordinary code.

Rejected: running the asynchronous client on a hidden event loop. Each call would pay for a switch of threads.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

CLIENT: Final = Path(__file__).parents[1] / "src" / "quorate" / "client"

RULES: Final = (
    (r"\(await ([\w.]+\(\))\)\.", r"\1."),
    (r"\b(?:await|async) ", ""),
    (r"\b__a(enter|exit|iter)__", r"__\1__"),
    (r"\bCoroutine\[Any, Any, (\w+(?:\[[^]]*\])?)\]", r"\1"),
    (r"\bAsyncIterator\b", "Iterator"),
    (r"\bAsyncCalls\b", "SyncCalls"),
    (r"(?<=\.)asynchronous", "synchronous"),
    (r"\bimport asyncio\b", "from time import sleep"),
    (r"\basyncio\.sleep\b", "sleep"),
)
"""Regular expressions and their replacements, applied in this order to every module."""


@dataclass(frozen=True)
class Differences:
    """How a synchronous module differs from its source, apart from `RULES`."""

    docstring: str
    replaced: Mapping[str, str] = field(default_factory=dict)
    """Text of the source, which must occur exactly once → its replacement."""
    added: Mapping[str, str] = field(default_factory=dict)
    """Class → methods to append."""
    removed: tuple[str, ...] = ()
    """Classes to leave out."""


GATHER: Final = """\
    found: list[Got] = []
    for start in range(0, len(keys), _CONCURRENT_GETS):
        found += await asyncio.gather(*map(get, keys[start : start + _CONCURRENT_GETS]))
    return found
"""

THREADS: Final = """\
    with ThreadPoolExecutor(_CONCURRENT_GETS) as pool:
        return list(pool.map(get, keys))
"""

BUCKET_OPERATORS: Final = """
    def __contains__(self, key: Key) -> bool:
        return self.contains(key)
"""

MAP_OPERATORS: Final = """
    def __getitem__(self, field: Key) -> Any:
        value = self.get(field, _ABSENT)
        if value is _ABSENT:
            raise KeyError(field)
        return value

    def __setitem__(self, field: Key, value: Any) -> None:
        self.put(field, value)

    def __delitem__(self, field: Key) -> None:
        if not self.remove(field):
            raise KeyError(field)

    def __contains__(self, field: Key) -> bool:
        return self.contains(field)

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.size()
"""

SET_OPERATORS: Final = """
    def __contains__(self, member: Key) -> bool:
        return self.contains(member)

    def __iter__(self) -> Iterator[str]:
        return iter(self.all())

    def __len__(self) -> int:
        return self.size()
"""

SORTED_SET_OPERATORS: Final = """
    def __getitem__(self, member: Key) -> float:
        score = self.get(member)
        if score is None:
            raise KeyError(member)
        return score

    def __setitem__(self, member: Key, score: Number) -> None:
        self.put(member, score)

    def __delitem__(self, member: Key) -> None:
        if not self.remove(member):
            raise KeyError(member)

    def __contains__(self, member: Key) -> bool:
        return self.get(member) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __len__(self) -> int:
        return self.size()
"""

MODULES: Final = {
    "synchronous.py": Differences(
        "The synchronous client: `quorate.connect`. Many threads may use one client at the same time.",
        replaced={
            "end as if their connections were lost": "on other threads end in their own time",
            ") -> Connecting:": ") -> Client:",
            "return Connecting(": "calls = SyncCalls(",
            "(timeout_ms), tls, region)": "(timeout_ms), tls, region)\n    calls.start()\n    return Client(calls)",
            "from datetime import": "from concurrent.futures import ThreadPoolExecutor\nfrom datetime import",
            "_CONCURRENT_GETS = 256": "_CONCURRENT_GETS = 8",
            GATHER: THREADS,
        },
        added={"Bucket": BUCKET_OPERATORS},
        removed=("Connecting",),
    ),
    "synchronous_collections.py": Differences(
        "Counters, maps, sets and sorted sets of the synchronous client.\n\n"
        "They have the operators of Python's own collections. Each operation is one request, and nothing is cached.\n",
        replaced={
            "import ItemsView,": "import ItemsView, Iterator,",
            "from typing import Any,": "from typing import Any, Final,",
            "bound=TypedKey)": "bound=TypedKey)\n_ABSENT: Final = object()",
            'dict[str, Any]:\n        """All fields with their values, in one read.': (
                'dict[str, Any]:\n        """All fields with their values, in one read.'
                " `dict()` of a map reads each value on its own."
            ),
            '"""\n        return await self.range()': (
                ' `dict()` of a sorted set reads each score on its own."""\n        return self.range()'
            ),
        },
        added={"Map": MAP_OPERATORS, "Set": SET_OPERATORS, "SortedSet": SORTED_SET_OPERATORS},
    ),
    "synchronous_transactions.py": Differences("Transactions of the synchronous client."),
    "synchronous_indexes.py": Differences("Secondary indexes and change feeds of the synchronous client."),
    "synchronous_locks.py": Differences(
        "Locks of the synchronous client. `policy.leases` has the protocol.",
        replaced={
            "several tasks": "several threads",
            "case, and if the task is cancelled,\n        the lock may be taken; it then expires": (
                "case the lock may be taken; it then\n        expires"
            ),
        },
    ),
}


def generate(name: str) -> str:
    """The text of the synchronous module `name`."""
    source = CLIENT / f"a{name}"
    text = translate(source.read_text(encoding="utf-8"), MODULES[name])
    text = _ruff(text, name, "check", "--select", "F401,I,UP028", "--fix-only", "--unsafe-fixes")
    return f"# Generated from {source.name} by `make client`. Do not edit.\n{_ruff(text, name, 'format')}"


def translate(source: str, differences: Differences) -> str:
    """Raises `ValueError` if a difference no longer fits the source."""
    for old, new in differences.replaced.items():
        if source.count(old) != 1:
            raise ValueError(f"{old!r} occurs {source.count(old)} times, not once. Update MODULES in {__file__}.")
        source = source.replace(old, new)
    tree, lines = ast.parse(source), source.splitlines(keepends=True)
    # From the end, so that each edit leaves the earlier line numbers valid.
    for node in reversed(tree.body):
        if isinstance(node, ast.ClassDef) and node.name in differences.removed:
            del lines[node.lineno - 1 : node.end_lineno]
        elif isinstance(node, ast.ClassDef) and node.name in differences.added:
            lines[node.end_lineno : node.end_lineno] = [differences.added[node.name]]
    code = "".join(lines[tree.body[0].end_lineno :])
    for pattern, replacement in RULES:
        code = re.sub(pattern, replacement, code)
    return f'"""{differences.docstring}"""\n{code}'


def _ruff(text: str, name: str, *arguments: str) -> str:
    command = [sys.executable, "-m", "ruff", *arguments, "--quiet", "--stdin-filename", str(CLIENT / name)]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


if __name__ == "__main__":
    for module in MODULES:
        (CLIENT / module).write_text(generate(module), encoding="utf-8")
