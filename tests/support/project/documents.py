"""Reads the programs and commands that the manual shows."""

import re
import subprocess
import textwrap
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[3]
DOCS: Final = ROOT / "docs"


def code_blocks(page: Path) -> list[tuple[str, str]]:
    """The language and the text of each fenced block, including those in lists."""
    found = re.findall(r"^ *```(\w*)\n(.*?)^ *```$", page.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
    return [(language, textwrap.dedent(text)) for language, text in found]


def code_blocks_in(language: str, page: Path) -> list[str]:
    return [text for found, text in code_blocks(page) if found == language]


def issue_certificates(folder: Path) -> None:
    """Create ca.pem, node.pem and node.key in `folder`, as the page on TLS does."""
    for script in code_blocks_in("sh", DOCS / "operate" / "tls.md"):
        subprocess.run(["bash", "-ec", script], cwd=folder, capture_output=True, check=True)
