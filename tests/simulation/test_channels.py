"""Pub/sub in the simulator, and planted bugs that its check must find."""

import pytest

from quorate.api.resp.leader.runner import ProgramRunner
from quorate.data.workspaces.publications import Message
from quorate.node.queries.channels.registrations import Registrations
from quorate.node.queries.channels.registry import Registry
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.channels.run import CHECK_NAME, ChannelSimulation
from tests.simulation.tiers import tiers


@pytest.mark.parametrize("seed", tiers([1, 2, 3, 4, 5, 6], default=1))
@pytest.mark.extended
def test_a_confirmed_subscriber_misses_nothing_while_members_change(seed: int) -> None:
    outcome = ChannelSimulation(seed, SimOptions(seconds=5)).run()
    assert outcome.violations == []
    assert outcome.operations["deliveries checked"] > 500
    assert outcome.operations["commits in order"] > 10


def publish_outside_the_log(runner, program, ran):
    for _, what in runner._workspace.after_commit:
        if isinstance(what, Message):
            runner._server.publish(what.channel, what.body, what.sharded)
    return True


BUGS = {
    "confirms before registering": (Registrations, "when_registered", lambda self, reply: reply()),
    "keeps outdated caches": (Registry, "_invalidate", lambda self, subjects, done: done()),
    "trusts incomplete registrations": (Registry, "_find_unknown", lambda self: setattr(self, "unknown", ())),
    "publishes outside the log": (ProgramRunner, "_hand_over_effects", publish_outside_the_log),
}


@pytest.mark.parametrize("bug", BUGS)
@pytest.mark.sources
@pytest.mark.slow
def test_the_check_finds_a_planted_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[bug])
    outcomes = (ChannelSimulation(seed, SimOptions(seconds=5, nodes=6)).run() for seed in range(1, 9))
    assert any(violation.check == CHECK_NAME for outcome in outcomes for violation in outcome.violations)


@pytest.mark.slow
def test_a_join_does_not_fill_a_narrow_link_between_regions_with_rings():
    assert ChannelSimulation(3395361516, SimOptions(seconds=5)).run().violations == []
