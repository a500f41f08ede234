"""docs/use/redis.md lists the commands that applications may use, and the options of those that only Quorate has."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest

from quorate.api.resp.command import Command
from quorate.api.resp.commands import ALL_COMMANDS, admin, kv, ranges
from quorate.api.resp.rights import NEEDS, Need
from tests.foreign.software import SOFTWARE

PAGE: Final = (Path(__file__).parents[3] / "docs" / "use" / "redis.md").read_text(encoding="utf-8")


def section(title: str) -> str:
    return PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def for_applications(command: Command) -> bool:
    """Whether users without an operator's rights may send it."""
    need = NEEDS.get(command.name, Need.ADMIN)
    arguments = [b"", b"carts"][: command.arguments_min]
    found = need if isinstance(need, Need) else need(arguments)
    return bool(command.first_key) or found is Need.NOTHING or isinstance(found, bytes | tuple)


def test_every_command_for_applications_is_listed() -> None:
    rows = "".join(line for line in section("Commands").splitlines() if line.startswith("|"))
    listed = re.findall(r"`([A-Z._]+)`", rows)
    assert len(listed) == len(set(listed))
    assert set(listed) == {
        command.name.upper()
        for command in ALL_COMMANDS.values()
        if command.name != "http" and for_applications(command)
    }


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("KV.GET", kv._GET_OPTIONS),
        ("KV.PUT", kv._PUT_OPTIONS),
        ("KV.DEL", kv._DEL_OPTIONS),
        ("KV.KEYS", admin._KEYS_OPTIONS),
        ("KV.RANGE", ranges._RANGE_OPTIONS),
    ],
)
def test_the_syntax_has_every_option(name: str, options: dict[bytes, object]) -> None:
    [syntax] = re.findall(rf"^\| `{name} ([^`]*)` \|", section("Contexts and siblings"), re.MULTILINE)
    assert {option.encode() for option in re.findall(r"\[([A-Z]+)", syntax)} == set(options)


def test_the_tested_software_is_listed_with_what_fails() -> None:
    rows = [
        [cell.strip() for cell in line.split("|")[1:-1]] for line in section("Software").splitlines() if "|" in line
    ]
    assert {title: bool(fails) for title, _, fails in rows[2:]} == {
        software.title: bool(software.refused) for software in SOFTWARE
    }
