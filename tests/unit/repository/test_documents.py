"""The commands and files that the documents name exist. `make site` checks their links."""

import re
import shlex
from functools import cache
from pathlib import Path
from typing import Final

import click
import pytest

from quorate.cli.main import cli
from tests.support.project.documents import code_blocks

ROOT: Final = Path(__file__).parents[3]
MARKDOWN_PAGES: Final = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
CODE_BLOCK_PATTERN: Final = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)


@cache
def text_of(path: Path) -> str:
    """Return the text of a page without its transcripts and programs."""
    return CODE_BLOCK_PATTERN.sub("", path.read_text(encoding="utf-8"))


def link_targets(page: Path) -> list[str]:
    return re.findall(r"\]\(([^)\s]+)\)", text_of(page))


def test_every_page_is_within_two_clicks_of_the_readme() -> None:
    reached = {ROOT / "README.md"}
    for _ in range(2):
        targets = {(page.parent / link.partition("#")[0]).resolve() for page in reached for link in link_targets(page)}
        reached |= targets & set(MARKDOWN_PAGES)
    assert set(MARKDOWN_PAGES) - reached == set()


def test_the_readme_has_no_example_that_the_tests_skip_apart_from_its_two_commands() -> None:
    """tests/integration/test_user_pages.py runs the other blocks, and CI runs `make test`."""
    blocks = code_blocks(ROOT / "README.md")
    (commands,) = [text for language, text in blocks if language not in ("sh", "console", "python", "")]
    assert re.findall(r"^\w+ \w+", commands, re.MULTILINE) == ["make run", "make test"]
    assert all("print(" in text for language, text in blocks if language == "python")
    assert "step test" in (ROOT / ".ci" / "run").read_text().splitlines()


def test_pages_that_the_code_names_exist() -> None:
    files = [
        *(ROOT / "src").rglob("*.py"),
        *(ROOT / "benchmarks").rglob("*.py"),
        *filter(Path.is_file, (ROOT / "deploy").rglob("[!.]*")),
    ]
    named = {name for file in files for name in re.findall(rb"docs/[\w/-]+\.md", file.read_bytes())}
    assert named
    assert {name for name in named if not (ROOT / name.decode()).exists()} == set()


@pytest.mark.parametrize("page", MARKDOWN_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_commands_and_options_that_the_documents_name_exist(page: Path) -> None:
    """Covers programs, transcripts and sentences, where arguments may be missing or be placeholders."""
    text = page.read_text(encoding="utf-8").replace("\\\n", " ")
    named = re.findall(r"^ *(?:\$ )?quorate ([^|;<>&#\n]+)", text, re.MULTILINE)
    named += re.findall(r"`quorate ([^`]+)`", CODE_BLOCK_PATTERN.sub("", text))
    wrong = []
    for words in map(shlex.split, named):
        command = cli.get_command(click.Context(cli), words[0])
        options = [word for word in words[1:] if word not in ("--help", "…")]
        try:
            if command is not None:
                command.make_context(words[0], options)
        except click.exceptions.Exit, click.exceptions.NoArgsIsHelpError, click.BadParameter, click.BadOptionUsage:
            continue
        except click.UsageError as error:
            wrong.append((words, error.format_message()))
        if command is None and not words[0].startswith("-") and words[0] != "COMMAND":
            wrong.append((words, "no such command"))
    assert wrong == []


@pytest.mark.parametrize("page", MARKDOWN_PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_source_files_that_the_documents_name_exist(page: Path) -> None:
    roots = [ROOT / "src" / "quorate", ROOT / "src" / "quorate_testing", ROOT, page.parent]
    named = re.findall(r"`(\w[\w/*]*\.(?:py|md))`", text_of(page))
    assert [name for name in named if "/" in name and not any(any(root.glob(name)) for root in roots)] == []
