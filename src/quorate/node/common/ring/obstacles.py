"""Explains to the operator which unreachable members block a ring change (a *plan*), and what to do about each.

A plan can finish without some members, as far as the rules of `metadata.plans.advance` allow. If the plan does need an
unreachable member, the command's reply and every report of the plan name that member.
"""

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Code, Failure
from quorate.base.members import Votes
from quorate.base.plain_text import quote_shell_word
from quorate.dynamo.gossip.answers import answers_until
from quorate.dynamo.gossip.peers import WITHDRAWN_ERROR, Peers
from quorate.dynamo.ring.transition import Stage
from quorate.metadata.contents import ClusterMetadata, quorums, ring_votes
from quorate.metadata.messages import StandingAsk
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import format_region, members_by_region
from quorate.metadata.plans.advance import members_blocking_plan
from quorate.metadata.plans.removal_advice import names_for_command, removal
from quorate.metadata.view import NodeView
from quorate.net.waits import pause
from quorate.node.common.context import NodeContext
from quorate.node.common.health.verdict import reveal_faulty_disks

MAJORITY_WAIT_MS: Final = 1_000.0
"""How long to wait for a majority to connect. A node that has just started needs up to this long to reach its peers."""
FAR_ANSWER_WAIT_MS: Final = 2_000.0
"""If other regions have not answered after this long, they count as cut off."""
POLL_INTERVAL_MS: Final = 50.0
_LOST_REGION_STEPS: Final = "the steps under 'When a region is lost' in docs/operate/regions.md"


async def wait_for_majority(node: NodeContext) -> Failure | None:
    """Wait briefly for a majority of the voters to be reachable. Returns a failure with advice if too few are."""
    ports, peers = node.ports, node.peers
    if demoted := [member for member in peers.detector.demoted if member != ports.number and peers.connected(member)]:
        await reveal_faulty_disks(node, demoted)  # The change must not count on a member that could not store it.
    began_ms = ports.clock.monotonic_ms()
    while True:
        if peers.has_withdrawn:
            return Failure("unavailable", f"nothing was changed: {WITHDRAWN_ERROR}")
        voters = node.rings.chain.ring.voters
        votes = node.rings.chain.votes
        present = [number for number in voters if number == ports.number or peers.connected(number)]
        if votes.is_majority(present):
            present = await _answering(node, present, votes, began_ms + FAR_ANSWER_WAIT_MS)
        if votes.is_majority(present):
            return None
        if ports.clock.monotonic_ms() >= began_ms + MAJORITY_WAIT_MS:
            away = [number for number in voters if number not in present]
            text = _with_advice(node, away, "so there is no majority")
            message = f"nothing was changed. {_format_members(node.view, away)}: not answering, {text}"
            code = Code.MAY_BE_CUT_OFF if _cut_advice(node.view, away) else None
            return Failure("unavailable", message, peers.names(away), code=code)
        await pause(ports, POLL_INTERVAL_MS)


async def _answering(node: NodeContext, connected: list[int], votes: Votes, ends_ms: float) -> list[int]:
    """Return the `connected` members of this region, and as many others as a majority needs and answer by `ends_ms`.

    Connections stay open for the first seconds of a cut. A proposal would then use up all its attempts.
    """
    near = list(filter(node.view.is_near, connected))
    if votes.is_majority(near):
        return near
    far = [number for number in connected if number not in near]
    left_ms = ends_ms - node.ports.clock.monotonic_ms()
    found = await answers_until(
        node.ports, node.peers, far, StandingAsk, left_ms, lambda answered: votes.is_majority([*near, *answered])
    )
    return [*near, *found]


def _cut_advice(view: NodeView, away: Collection[int]) -> str:
    """Return the advice for a missing majority if `away` includes a whole region, and otherwise "".

    It must not recommend `force`. Both sides of a cut see the same, and would become two clusters.
    """
    regions = members_by_region(view.read_ring.members)
    silent = [name for name, members in regions.items() if all(member.number in away for member in members)]
    if not silent or len(regions) == 1:
        return ""
    names = " and ".join(map(format_region, silent))
    return (
        f"The nodes in {names} may only be cut off, and still serve clients. Restore the link, and try again. If they "
        f"are lost for good, follow {_LOST_REGION_STEPS}"
    )


def lost_vote_notice(node: NodeContext) -> str:
    """Explain why this node is up but takes no part in `conflicts=none` writes, if a cut is the cause. Otherwise "".

    A rebooted node may have forgotten votes. Only a new ring version voids them (`node.consistent.votes`).
    """
    view = node.view
    if not (view.has_regions and view.has_consensus_buckets and node.abstention.covers_all()):
        return ""
    voters = node.rings.chain.ring.voters
    if node.rings.chain.votes.is_majority(filter(node.peers.connected, voters)):
        return ""
    return (
        "no vote on conflicts=none keys since a reboot or restore, until a majority of all hosts is connected. Keys "
        "that lack a majority of voting replicas are unavailable. Restore the link between the regions, and reboot no "
        "other host"
    )


def lost_ring_vote_notice(node: NodeContext) -> str:
    """Explain why this node serves but cannot vote on the ring (`voter_recovery`), or return ""."""
    if not (node.view.serves and node.view.is_member and node.rings.chain.memory is Memory.LOST):
        return ""
    return (
        "its disk was lost or restored, and too few other members can confirm its earlier votes. Start all hosts. If "
        "that does not help, stop this one, and remove it with `quorate force`"
    )


def advice_on_blockers(node: NodeContext, leavers_away: Collection[int], newcomers_are_late: bool) -> list[str]:
    """Return advice about the unreachable members that block the current plan: one message for each kind of problem."""
    view, peers, transition = node.view, node.peers, node.view.ring.transition
    if transition is None:
        return []
    if peers.has_withdrawn:
        return [WITHDRAWN_ERROR]
    found = []
    down, voters = peers.unusable(), node.rings.chain.ring.voters
    silent = [number for number in voters if number in down]
    if node.rings.chain.votes.blocks_majority(silent):
        text = "so there is no majority to decide the next stage"
        gone = [number for number in silent if not peers.connected(number)]
        if not node.rings.chain.votes.blocks_majority(gone):
            return [_advice_on_slow(view, list(filter(peers.connected, silent)), text)]
        return [f"{_format_members(view, gone)}: not answering, {_with_advice(node, gone, text)}"]
    needed = members_blocking_plan(view.joint, down, view.quorums)
    newcomers = [number for number in needed if number in transition.joining]
    if newcomers and newcomers_are_late and all(map(peers.connected, newcomers)) and not view.joint.connecting:
        # A newcomer that is busy with copying is often suspected. Aborting would discard its work.
        found.append(f"{_format_members(view, newcomers)}: connected but slow, and must receive its data first")
    elif newcomers and newcomers_are_late:
        text = "must receive its data first. Start it, or run `quorate abort`"
        if view.joint.connecting:
            text = "has to connect first. Start it; if it does not connect within a minute, the plan is aborted"
        found.append(f"{_format_members(view, newcomers)}: not answering, and {text}")
    slow = [number for number in needed if number not in newcomers and peers.connected(number)]
    if slow:
        found.append(_advice_on_slow(view, slow, "so the plan waits"))
    holders = [number for number in needed if number not in newcomers and number not in slow]
    if holders:
        way_out = removal_command(view, [*holders, *transition.stopped], may_plan=transition.reads_before)
        if transition.reads_before:
            way_out = f"`quorate abort`, and then {way_out}"
        them, are = ("them", "they are") if len(host_names(view, holders)) > 1 else ("it", "it is")
        found.append(
            f"{_format_members(view, holders)}: not answering, and the plan waits for {them}. Start {them}. If {are} "
            f"lost for good, run {way_out}"
        )
    patience = [number for number in leavers_away if number not in holders and number not in slow]
    if patience:
        found.append(
            f"{_format_members(view, patience)}: not answering. The plan waits a minute for it to hand over its data, "
            "and then continues. If it returns later, it hands over its data then"
        )
    return found


def plan_obstacles(view: NodeView, peers: Peers, begun: ClusterMetadata, stopped: bool) -> list[str]:
    """Return why a proposed plan could not finish with the members that are reachable now, or an empty list.

    A plan that cannot finish should not begin: it would have to be aborted, and its joining nodes could then not join
    again. `begun` is the metadata as it would be once the plan has begun. `stopped` is the option --stopped.
    """
    down = peers.unusable()
    transition = begun.ring.transition
    if transition is None or not down:
        return []
    copying = replace(begun.ring, transition=replace(transition, stage=Stage.READ_OLD))
    needed = members_blocking_plan(JointPlacements(copying), down, quorums(begun))
    if not needed:
        return []
    if slow := list(filter(peers.connected, needed)):
        return [_advice_on_slow(view, slow, "so this change cannot begin. Try again")]
    gone = [number for number in down if not peers.connected(number)]
    leaves = not stopped and all(number in transition.leaving for number in needed)
    them, are = ("them", "they are") if len(host_names(view, needed)) > 1 else ("it", "it is")
    way_out = f"declare {them} stopped" if leaves else f"run {removal_command(view, gone)}"
    return [
        f"{_format_members(view, needed)}: not answering, and this change needs data from {them}. Start {them} first. "
        f"If {are} lost for good, {way_out}"
    ]


def _advice_on_slow(view: NodeView, slow: Collection[int], consequence: str) -> str:
    """Busy members are often suspected for a moment, so this must not recommend their removal."""
    names = _format_members(view, slow)
    return f"{names}: connected but slow, {consequence}. If that lasts, check the load, the disks and the network"


def removal_command(view: NodeView, lost: Collection[int], may_plan: bool = True) -> str:
    """Return the shell command that removes the `lost` members. If the running plan can be aborted, the command is the
    one to run after `quorate abort`."""
    before = view.joint.reads_before
    members = view.read_ring.members if before else view.ring.members
    if ring_votes(view.metadata).blocks_majority(lost):
        if _cut_advice(view, lost):
            return f"{_LOST_REGION_STEPS}, but never for a mere cut"
        may_plan = False
    return removal(members, lost, [quorum.before.n if before else quorum.n for quorum in view.quorums], may_plan)


def _with_advice(node: NodeContext, away: list[int], text: str) -> str:
    """Append to `text` the advice to start the members in `away`, or to remove them by force."""
    if advice := _cut_advice(node.view, away):
        return f"{text}. {advice}"
    names = host_names(node.view, away)
    lost = " ".join(f"--lost {quote_shell_word(name)}" for name in names)
    them = "enough of them; if they are" if len(names) > 1 else "it; if it is"
    return f"{text}. Start {them} lost for good, run `quorate force {lost}`"


def host_names(view: NodeView, numbers: Iterable[int]) -> list[str]:
    """Name these members for an operator: by their host if all its workers are included, and as #number if unknown."""
    wanted = sorted(numbers)
    return names_for_command(view.ring.members, wanted) + [f"#{one}" for one in wanted if one not in view.names]


def _format_members(view: NodeView, numbers: Collection[int]) -> str:
    return ", ".join(host_names(view, numbers))
