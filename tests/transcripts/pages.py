"""Finds the transcripts in their pages. A block that opens with "```text quorums" holds the scene `quorums`."""

import re
from pathlib import Path

from tests.transcripts import mechanisms, paper

INTERNALS = Path(__file__).parents[2] / "docs" / "internals"
PAGES = {INTERNALS / "paper-transcripts.md": paper, INTERNALS / "transcripts.md": mechanisms}
_BLOCK = re.compile(r"^```text (\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def transcripts_in(page: Path) -> dict[str, str]:
    return dict(_BLOCK.findall(page.read_text(encoding="utf-8")))


def record(page: Path, name: str) -> str:
    return getattr(PAGES[page], name)().text()


def rewritten(page: Path) -> str:
    text = page.read_text(encoding="utf-8")
    return _BLOCK.sub(lambda block: f"```text {block[1]}\n{record(page, block[1])}```", text)
