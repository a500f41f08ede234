"""The families cover what Quorate supports, and docs/use/redis.md shows the differences."""

from __future__ import annotations

from pathlib import Path

from quorate.api.resp.commands import ALL_COMMANDS
from tests.oracle.differences import DIFFERENCES
from tests.oracle.known import CONDITIONAL, LINES

DOCUMENT = Path(__file__).parents[2] / "docs" / "use" / "redis.md"
WITHOUT_DATA = {"connection", "cluster", "server", "kv", "transactions", "scripting", "pubsub"}
"""Groups of commands about the connection and the servers, and those that only Quorate has. Transactions and
scripts have tests of their own."""

NOT_IN_REDIS_7 = {"DELEX", "DIGEST"}


def test_every_command_on_data_is_compared_with_redis() -> None:
    supported = {command.name.upper() for command in ALL_COMMANDS.values() if command.group not in WITHOUT_DATA}
    compared = {line.text.split()[0] for line in (*LINES, *CONDITIONAL)}
    missing = supported - compared - {"HTTP"} - NOT_IN_REDIS_7
    assert not missing, f"add lines for them to a file in tests/oracle/families: {', '.join(sorted(missing))}"


def test_the_document_lists_the_differences() -> None:
    section = DOCUMENT.read_text(encoding="utf-8").partition("\n## Differences from Redis\n")[2].partition("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("|")]
    assert [row.split("|")[1].strip() for row in rows[2:]] == [found.commands for found in DIFFERENCES]
