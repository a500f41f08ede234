"""Planted bugs in overwrites and reads of several always-writable keys, and in the order of pipelines."""

from typing import Any, Final

from quorate.api.resp import command_order, replies
from quorate.api.resp.ordering import joined_commands, read_runs, tickets
from quorate.api.resp.routes import facts
from quorate.data import fan_out
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from quorate.data.transactions import multi_puts, overwrites, tag_order
from quorate.node.available.plain import paged_puts
from quorate.node.available.put_runs import PutRuns
from quorate.values.versions import attempts
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.several_keys.clients import WHOLE, WINNER
from quorate_testing.sim.several_keys.pipelines import LAST_WRITE, TAG_ORDER

RACES: Final = SimOptions(workload="several-keys", seconds=4, nodes=4, regions=1, faults=("partition",))
WHY_THESE_OPTIONS: Final = "only this workload overwrites several always-writable keys together"
PIPELINES: Final = SimOptions(workload="several-keys", seconds=2, nodes=4, regions=1, faults=())
WHY_PIPELINES: Final = "only this workload has other writers and readers beside a pipeline of always-writable keys"


@mutant("A put of an MSET replaces the value of a later MSET.", (WINNER,), RACES, WHY_THESE_OPTIONS)
def an_mset_yields_to_no_other(patches: Patches) -> None:
    patches.replace(paged_puts, "yielding_outcome", lambda key, found, shared_time, first: None)


@mutant("A value of an MSET survives a later DEL that has missed it.", (WINNER,), RACES, WHY_THESE_OPTIONS)
def a_del_of_several_keys_hides_no_mset(patches: Patches) -> None:
    patches.replace(attempts, "_with_later_deletes", lambda shown: shown)


@mutant("MGET does not wait for an MSET whose first value it has found.", (WHOLE,), RACES, WHY_THESE_OPTIONS)
def an_mget_waits_for_no_mset(patches: Patches) -> None:
    patches.replace(multi_puts, "read_whole", fan_out.get_each)


@mutant(
    "Pipelined MSETs run side by side, and only their timestamps keep their order.",
    (LAST_WRITE,),
    PIPELINES,
    WHY_PIPELINES,
)
def pipelined_msets_rely_on_their_timestamps(patches: Patches) -> None:
    versions_by_session: dict[Session, dict[Key, Any]] = {}

    async def read_once(session: Session, keys: list[Key], window: Any) -> list[Any]:
        known = versions_by_session.pop(session, None)
        return await read_versions(session, keys, window) if known is None else [known[key] for key in keys]

    async def overwrite_side_by_side(joined: list[joined_commands.JoinedCommand]) -> list[Any]:
        keys = list({(step.bucket, step.key): None for command in joined for step in command.writes})
        window = fan_out.new_window(joined[0].call)
        known = dict(zip(keys, await read_versions(joined[0].call, keys, window), strict=True))

        async def overwrite(command: joined_commands.JoinedCommand) -> Any:
            versions_by_session[command.call] = known
            alone = [overwrites.Overwrite(command.call.command, command.writes)]
            outcome = await outcome_of(command.call, overwrites.run(command.call, alone))
            return replies.OK if isinstance(outcome, list) else outcome

        return await fan_out.for_each(joined[0].call, joined, overwrite)

    read_versions = patches.replace(multi_puts, "_read_versions", read_once)
    patches.replace(joined_commands, "_overwrite_together", overwrite_side_by_side)


@mutant("Pipelined commands on keys with one tag run in parallel.", (TAG_ORDER,), PIPELINES, WHY_PIPELINES)
def a_tag_orders_no_commands(patches: Patches) -> None:
    for module in (command_order, facts, tickets):
        patches.replace(module, "hashed_part", lambda name: name)


@mutant("A SET that a later one of its run has replaced is written again.", (LAST_WRITE,), PIPELINES, WHY_PIPELINES)
def a_replaced_put_of_a_run_has_a_second_round(patches: Patches) -> None:
    patches.replace(PutRuns, "is_replaced", lambda self, put: False)


@mutant("A pipelined read may show an older state than the one before it.", (TAG_ORDER,), PIPELINES, WHY_PIPELINES)
def reads_of_one_tag_are_never_repeated(patches: Patches) -> None:
    patches.replace(read_runs._Read, "has_found_new_write", lambda self, recent_time: False)


@mutant("MGET may show a pipeline's later write without an earlier one.", (TAG_ORDER,), PIPELINES, WHY_PIPELINES)
def an_mget_of_one_tag_is_never_repeated(patches: Patches) -> None:
    patches.replace(tag_order, "shows_new_write", lambda found, earlier, recent_time: False)
