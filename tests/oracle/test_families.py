"""The templates in `families/` cover every supported data command, and agree with the reference's command table."""

from random import Random

from tools.reference.redis_commands import needs_consensus

from quorate.api.resp.commands import ALL_COMMANDS
from tests.oracle.known import CONDITIONAL_LINES, REDIS_8, SUPPORTED_LINES
from tests.oracle.replies import Error
from tests.oracle.sides import QuorateSide
from tests.oracle.words import Line

GROUPS_WITHOUT_DATA = {"connection", "cluster", "server", "kv", "transactions", "scripting", "pubsub"}
"""Groups of commands about the connection and the servers, and those that only Quorate has. Transactions and
scripts have tests of their own."""


def names_that_work_without_consensus(lines: list[Line]) -> set[str]:
    """Return the commands that an always-writable bucket accepts in some form."""
    side, random = QuorateSide(2), Random(0)
    drawn = lines * 10  # Some draws have invalid arguments.
    side.send([line.draw(random) for line in drawn])
    replies = side.receive(len(drawn))
    return {line.text.split()[0] for line, reply in zip(drawn, replies, strict=True) if not isinstance(reply, Error)}


def test_every_data_command_has_a_template_for_the_comparison_with_redis() -> None:
    supported = {command.name.upper() for command in ALL_COMMANDS.values() if command.group not in GROUPS_WITHOUT_DATA}
    compared = {line.text.split()[0] for line in (*SUPPORTED_LINES, *CONDITIONAL_LINES, *REDIS_8)}
    missing = supported - compared - {"HTTP"}
    assert not missing, f"add lines for them to a file in tests/oracle/families: {', '.join(sorted(missing))}"


def test_the_command_table_shows_which_commands_need_consensus() -> None:
    """The table must mark exactly the commands that the oracle can compare only in `conflicts=none` buckets."""
    only_there = {line.text.split()[0] for line in (*CONDITIONAL_LINES, *REDIS_8)}
    only_there -= names_that_work_without_consensus(REDIS_8)
    only_there -= {line.text.split()[0] for line in SUPPORTED_LINES}
    on_data = [command for command in ALL_COMMANDS.values() if command.group not in GROUPS_WITHOUT_DATA]
    assert {command.name.upper() for command in on_data if needs_consensus(command)} == only_there
