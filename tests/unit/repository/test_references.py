"""Comments, docstrings and the contributors' documents refer only to files and names that exist.

A reference is a path or a name in backticks. A name exists if some code uses it outside backticks. In `a.b`, if `a` is
one of our folders, modules or classes, `b` must be in it.
"""

import re
from collections import defaultdict
from itertools import pairwise
from pathlib import PurePosixPath

import pytest

from tests.support.project.source_tree import ROOT, source_files

QUOTED = re.compile(r"`([^`\n]+)`")
WORD = re.compile(r"\w+")
PATH = re.compile(r"\w+(/\w+)*(\.py|/)")
NAME = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*")
NOT_A_NAME = re.compile(r".*(_|\.(css|h|html|js|json|lua|md|toml|txt|xml|yaml))")
"""A prefix of names, or a file that is not Python."""
FOREIGN_NAMES = {
    *("NODE_PATH", "__dict__", "master_for", "net.ipv4.ip_nonlocal_bind", "numFields", "numfields", "writeallfields"),
    *("csv.Sniffer", "math.frexp", "sem_clockwait", "track_and_verify_wals_in_manifest"),
    "ProcessPoolExecutor",
    *("_away", "_back", "backquotes", "cats", "f12", "of_NAME"),
    *("build/", "compiled/", "damaged/", "damaged/N/", "rebuilding/", "rocksdb/"),
}
"""Names from other software, from examples, and of files that exist only at run time."""


class Code:
    """The paths and words of some Python files."""

    def __init__(self, text_by_path: dict[str, str]) -> None:
        self._paths = "".join(f"/{path}\n" for path in text_by_path)
        self._words: set[str] = set()
        self._words_by_owner: defaultdict[str, set[str]] = defaultdict(set)
        unquoted = {path: QUOTED.sub("", text) for path, text in text_by_path.items()}
        self._text = "\n".join(unquoted.values())
        for path, text in unquoted.items():
            parts = PurePosixPath(path.removesuffix(".py").removesuffix("/__init__")).parts
            words = set(WORD.findall(text))
            self._words.update(words, parts)
            for folder, child in pairwise(parts):
                self._words_by_owner[folder].add(child)
            for owner in (parts[-1], *re.findall(r"\nclass (\w+)", text)):
                self._words_by_owner[owner] |= words

    def stale_references(self, text: str) -> list[str]:
        return [quoted for quoted in QUOTED.findall(text) if not self._has(quoted.removesuffix("()"))]

    def _has(self, reference: str) -> bool:
        if PATH.fullmatch(reference):
            return f"/{reference}" in self._paths or (ROOT / reference).exists()
        if not NAME.fullmatch(reference) or NOT_A_NAME.fullmatch(reference):
            return True
        parts = reference.split(".")
        fits = all(name in self._words_by_owner.get(owner, self._words) for owner, name in pairwise(parts))
        return parts[0] in self._words and (fits or re.search(rf"{re.escape(reference)}\b", self._text) is not None)


@pytest.mark.extended
def test_every_reference_names_something_that_exists() -> None:
    folders = ("src", "tests", "tools", "benchmarks", "examples")
    texts = dict(file for folder in folders for file in source_files(folder) if not __file__.endswith(file.path))
    texts["setup.py"] = (ROOT / "setup.py").read_text()
    code = Code(texts)
    for page in (ROOT / "ARCHITECTURE.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs/internals").rglob("*.md")):
        texts[str(page.relative_to(ROOT))] = page.read_text()
    found = [(path, name) for path, text in texts.items() for name in code.stale_references(text)]
    stale = [f"{path}: {name}" for path, name in found if name not in FOREIGN_NAMES]
    assert not stale, "correct these, or add them to FOREIGN_NAMES:\n" + "\n".join(stale)


def test_deleted_and_moved_names_are_found() -> None:
    code = Code({"shop/cart.py": "# `gone`\nclass Cart:\n    def add(self): ...", "bank/till.py": "def pay(): ..."})
    live = ["cart", "shop/", "shop/cart.py", "shop.cart.Cart", "Cart.add()", "till.pay", "GET key"]
    stale = ["gone", "depot/", "bank/cart.py", "bank.cart", "Cart.pay()", "till.add"]
    assert code.stale_references(" ".join(f"`{name}`" for name in live + stale)) == stale
