"""The pages on Redis show the options and the libraries that Quorate really supports."""

import re

import pytest
from tools.reference.kv_commands import SYNTAX

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.commands.native import kv, queries
from tests.foreign.software import TESTED_SOFTWARE
from tests.support.project.documents import DOCS


def test_the_redis_commands_that_the_manual_describes_exist() -> None:
    assert {name.encode() for name in SYNTAX} <= ALL_COMMANDS.keys()


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("KV.GET", kv._GET_OPTIONS),
        ("KV.PUT", kv._PUT_OPTIONS),
        ("KV.DEL", kv._DEL_OPTIONS),
        ("KV.KEYS", queries._KEYS_OPTIONS),
        ("KV.RANGE", queries._RANGE_OPTIONS),
    ],
)
def test_the_documented_command_syntax_lists_every_option(name: str, options: dict[bytes, object]) -> None:
    arguments, _ = SYNTAX[name]
    assert {option.encode() for option in re.findall(r"\[([A-Z]+)", arguments)} == set(options)


def test_the_manual_lists_the_tested_libraries_with_their_failing_features() -> None:
    lines = (DOCS / "reference" / "tested-software.md").read_text(encoding="utf-8").splitlines()
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line.count("|") == 4]
    assert {title: bool(fails) for title, _, fails in rows[2:]} == {
        software.title: bool(software.refused) for software in TESTED_SOFTWARE
    }
