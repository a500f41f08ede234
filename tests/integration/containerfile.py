"""Reads deploy/Containerfile and .dockerignore, for tests that have no container engine."""

import re
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path

ROOT = Path(__file__).parents[2]


def _non_comment_lines(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.strip() and not line.startswith("#")]


def parse_instructions() -> list[tuple[str, str]]:
    """Each instruction's keyword, and the rest of its lines."""
    text = (ROOT / "deploy" / "Containerfile").read_text().replace("\\\n", "")
    return [(line.split()[0], line.split(maxsplit=1)[1]) for line in _non_comment_lines(text)]


def health_check() -> str:
    """Return the shell command of the image's HEALTHCHECK instruction."""
    return re.split(r"\sCMD\s", dict(parse_instructions())["HEALTHCHECK"])[1]


def build_context() -> list[str]:
    """The files of this checkout that an engine receives. The last matching line of .dockerignore decides."""
    rules = _non_comment_lines((ROOT / ".dockerignore").read_text())
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT)

    def is_sent(file: str) -> bool:
        matching = [
            rule
            for rule in rules
            if _matches_ignore_pattern(rule.removeprefix("!").strip("/").split("/"), file.split("/"))
        ]
        return not matching or matching[-1].startswith("!")

    return [file for file in listed.decode().split("\0") if (ROOT / file).is_file() and is_sent(file)]


def _matches_ignore_pattern(pattern: list[str], path: list[str]) -> bool:
    """True if the pattern matches the path or one of its folders. `**` stands for any number of folders."""
    if not pattern or not path:
        return not pattern
    if pattern[0] == "**":
        return _matches_ignore_pattern(pattern[1:], path) or _matches_ignore_pattern(pattern, path[1:])
    return fnmatchcase(path[0], pattern[0]) and _matches_ignore_pattern(pattern[1:], path[1:])
