"""Prepares the sources of the manual's site in a folder, where `make site` then runs Zensical.

The pages are written to be read in the repository, so they keep its layout, and need four adaptations:

- A source file that a page links to becomes a page that shows it.
- A transcript's fence loses its second word.
- Blocks inside list items get the four spaces that Python-Markdown needs.
- Code in a table loses the backslash that GitHub needs before a `|`.

The navigation is the table in docs/README.md.
"""

import json
import posixpath
import re
import shutil
import sys
from functools import partial
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
INDEX = "docs/README.md"
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s#:]+)\)")
FENCED_BLOCK = re.compile(r"(^ *```.*?^ *```$)", re.MULTILINE | re.DOTALL)
LIST_ITEM = re.compile(r"^(- |\d\. )(.*\n)((?:\n*  .*\n)+)", re.MULTILINE)
SETTINGS = {
    "site_name": "Quorate",
    "docs_dir": "pages",
    "site_dir": "html",
    "theme": {
        "font": False,  # Load nothing from other servers.
        "features": ["content.code.copy", "navigation.footer", "navigation.tabs", "search.highlight"],
    },
    "markdown_extensions": ["tables", "pymdownx.highlight", "pymdownx.superfences", {"toc": {"permalink": True}}],
}


def adapt_page(page: Path, folder: Path) -> str:
    parts = FENCED_BLOCK.split(page.read_text(encoding="utf-8"))
    parts[::2] = [LINK.sub(partial(adapt_link, page, folder), prose) for prose in parts[::2]]
    parts[::2] = [re.sub(r"`[^`]+`", lambda code: code[0].replace(r"\|", "|"), prose) for prose in parts[::2]]
    text = re.sub(r"^(```\w+) \w+$", r"\1", "".join(parts), flags=re.MULTILINE)
    return LIST_ITEM.sub(indent_item, text)


def indent_item(item: re.Match[str]) -> str:
    marker, first_line, rest = item.groups()
    if "```" not in rest and "\n\n" not in first_line + rest:
        return item[0]
    return marker + first_line + re.sub(rf"(?m)^ {{{len(marker)}}}", "    ", rest) + "\n"


def adapt_link(page: Path, folder: Path, link: re.Match[str]) -> str:
    """Add the file that `link` names to the site. Zensical checks the links between pages."""
    file = (page.parent / link[2]).resolve()
    if file.suffix == ".md":
        return link[0]
    if not file.is_file():
        sys.exit(f"{page.relative_to(ROOT)} links to {link[2]}, which is no file")
    name = file.relative_to(ROOT)
    if file.suffix in (".gif", ".png", ".svg"):
        write_file(folder / name, file.read_bytes())
        return link[0]
    head = f"---\nsearch:\n  exclude: true\n---\n# `{name}`\n\n````{file.suffix[1:]}\n"
    write_file(folder / f"{name}.md", head.encode() + file.read_bytes() + b"````\n")
    return f"[{link[1]}]({link[2]}.md)"


def write_file(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def build_navigation(pages: list[str]) -> list[Any]:
    """Return the parts of the index's table. A page that the table omits goes to the part of its folder."""
    table = (ROOT / INDEX).read_text(encoding="utf-8")
    parts: dict[str, list[Any]] = {}
    listed = {"README.md", INDEX}
    for part, cell in re.findall(r"^\| (\w+) \| (\[.*)", table, re.MULTILINE):
        links = [(title, posixpath.normpath(f"docs/{page}")) for title, page in LINK.findall(cell)]
        parts[part] = [{title.replace("`", ""): page} for title, page in links]
        listed.update(page for _, page in links)
    for page in pages:
        if page not in listed:
            parts.setdefault(Path(page).parent.name.title() or "Project", []).append(page)
    return [{"Home": "README.md"}, {"All pages": INDEX}, *({part: entries} for part, entries in parts.items())]


def main(site: Path) -> None:
    folder = site / "pages"
    for outdated in (folder, site / "html", site / ".cache"):
        shutil.rmtree(outdated, ignore_errors=True)
    pages = sorted(page.relative_to(ROOT).as_posix() for page in [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
    for page in pages:
        write_file(folder / page, adapt_page(ROOT / page, folder).encode())
    write_file(site / "mkdocs.yml", json.dumps(SETTINGS | {"nav": build_navigation(pages)}, indent=2).encode())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
