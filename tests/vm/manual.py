"""Takes commands from docs/operate, so that the hosts run what a reader would type."""

from tests.support.project.documents import DOCS, code_blocks


def block(page: str, words: str) -> str:
    """The one code block of `page` that contains `words`."""
    found = [text for _, text in code_blocks(DOCS / "operate" / f"{page}.md") if words in text]
    assert len(found) == 1, f"{page}.md has {len(found)} code blocks with {words!r}"
    return found[0]


def quoted(page: str, command: str) -> str:
    """Return `command`, which a sentence of `page` must quote."""
    assert f"`{command}`" in (DOCS / "operate" / f"{page}.md").read_text(), f"{page}.md does not quote {command!r}"
    return command
