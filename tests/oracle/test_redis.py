"""100,000 random commands get the same replies from Quorate and from Redis 7.

Half of the commands come from a fixed seed. The rest come from a seed that changes with `SAMPLE_SEED`.
Half of the commands run on `conflicts=none` buckets, and include conditional commands.
`make test` runs 4,000 other commands, and `make test-extended` 6,000 more.
"""

import os
from random import Random

import pytest

from tests.oracle.episodes import COMMANDS_PER_EPISODE, Connect, first_mismatch, random_episode, shrink_episode
from tests.oracle.known import COMPARED, CONDITIONAL_LINES, REFUSED_ALWAYS, REFUSED_LINES, SUPPORTED_LINES
from tests.support.project.sampling import exploring_seed

pytestmark = [pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]

COMMANDS = int(os.environ.get("ORACLE_COMMANDS", "100000"))
SAMPLE_SEED = 8
KNOWN_SEED = 7
NEW_SEED = int(os.environ.get("ORACLE_SEED", exploring_seed()))


@pytest.mark.parametrize(
    ("seed", "commands"),
    [
        pytest.param(SAMPLE_SEED, 2_000, id="sample"),
        pytest.param(SAMPLE_SEED + 1, 3_000, id="further", marks=pytest.mark.extended),
        pytest.param(KNOWN_SEED, COMMANDS // 4, id="known", marks=pytest.mark.slow),
        pytest.param(NEW_SEED, COMMANDS // 4, id="new", marks=pytest.mark.slow),
    ],
)
@pytest.mark.parametrize(
    ("connect", "conflicts"), [("siblings",) * 2, ("none",) * 2, ("as_redis", "none")], indirect=["connect"]
)
def test_random_commands_get_the_replies_of_redis(
    connect: Connect, conflicts: str, seed: int, commands: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("WARNING", "quorate.audit")  # The audit log would get a line for each FLUSHALL.
    random = Random(seed)
    known, refused = (
        (SUPPORTED_LINES, REFUSED_LINES)
        if conflicts == "siblings"
        else ([*SUPPORTED_LINES, *CONDITIONAL_LINES], REFUSED_ALWAYS)
    )
    for number in range(commands // COMMANDS_PER_EPISODE):
        mismatch = first_mismatch(random_episode(random, known, refused), connect, COMPARED)
        if mismatch is not None:
            shortest = shrink_episode(mismatch, lambda episode: first_mismatch(episode, connect, COMPARED))
            pytest.fail(f"seed {seed}, episode {number}: {shortest}", pytrace=False)
