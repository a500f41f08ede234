"""Asks the members which ring they use: to see that a change has spread, or that this node's ring is current.

After a stall, a node may still have its connections and yet have missed a new ring. A request for a key would reveal
the missed ring, because the replicas reject an old ring version. But a reply that is based only on the ring, such as
"no such table", involves no replica, and so needs `confirm_ring`.
"""

from typing import Final

from quorate.base.failure import Failure
from quorate.dynamo.gossip.answers import Answers, answers, answers_until
from quorate.metadata.messages import StandingAsk
from quorate.net.waits import pause
from quorate.node.common.context import NodeContext
from quorate.node.common.health.verdict import reveal_faulty_disks
from quorate.node.common.ring.obstacles import FAR_ANSWER_WAIT_MS

CONFIRM_TIMEOUT_MS: Final = 3_000
ASK_TIMEOUT_MS: Final = 500
BRIEF_ASK_TIMEOUT_MS: Final = 200
ASK_ROUNDS_MAX: Final = 10
ASK_INTERVAL_MS: Final = 20
NO_MAJORITY_FAILURE: Final = Failure(
    "unavailable", "this node cannot reach a majority of the hosts. Check `quorate status`"
)


async def wait_until_ring_spreads(node: NodeContext, version: int) -> None:
    """Wait briefly until all reachable members use ring `version`, so that a client finds its change on any of them."""
    for _ in range(ASK_ROUNDS_MAX + node.storage.sync_timer.patience_ms // ASK_INTERVAL_MS):
        found = await answers(node.peers, node.view.other_numbers, StandingAsk, BRIEF_ASK_TIMEOUT_MS)
        if all(answer.confirmed[1] >= version for answer in found.values()):
            return
        await pause(node.ports, ASK_INTERVAL_MS)


async def answering_members(node: NodeContext, members: list[int], timeout_ms: float) -> list[int]:
    """Return the `members` that answer. Any whose disk could not store a ring has withdrawn by then."""
    found = list(await answers(node.peers, members, StandingAsk, timeout_ms))
    await reveal_faulty_disks(node, found)
    return found


async def members_behind(
    node: NodeContext, members: list[int], version: int, ends_ms: float, timeout_ms: float = BRIEF_ASK_TIMEOUT_MS
) -> list[int]:
    """Wait until `members` use ring `version`, and return those that have not confirmed it by `ends_ms`."""
    while True:
        found = await answers(node.peers, members, StandingAsk, timeout_ms)
        members = [member for member in members if member not in found or found[member].confirmed[1] < version]
        if not members or node.ports.clock.monotonic_ms() >= ends_ms:
            return members
        await pause(node.ports, ASK_INTERVAL_MS)


async def confirm_ring(node: NodeContext) -> Failure | None:
    """Wait until this node's ring is as new as that of a majority of the voters. Fails if too few answer."""
    ports, view, peers, rings = node.ports, node.view, node.peers, node.rings
    if not view.serves:
        return Failure("unavailable", rings.why_not_serving)
    voters, first = rings.chain.ring.voters, view.version
    is_majority = rings.chain.votes.is_majority
    limit_ms = FAR_ANSWER_WAIT_MS if view.has_regions else CONFIRM_TIMEOUT_MS
    ends_ms = ports.clock.monotonic_ms() + limit_ms + peers.patience_ms(view.other_numbers)
    versions = {ports.number: first} if ports.number in voters else {}
    """The ring version of each voter that has answered with version `first` or later."""

    def with_versions(found: Answers) -> dict[int, int]:
        return versions | {voter: one.confirmed[1] for voter, one in found.items() if one.confirmed[1] >= first}

    while not is_majority(versions) or view.version < max(versions.values()):
        asked = [voter for voter in voters if voter not in versions and peers.connected(voter)]
        if ports.clock.monotonic_ms() > ends_ms or not is_majority([*versions, *asked]):
            return NO_MAJORITY_FAILURE
        if not is_majority(versions):
            timeout_ms = ASK_TIMEOUT_MS + peers.patience_ms(asked)
            found = await answers_until(
                ports, peers, asked, StandingAsk, timeout_ms, lambda found: is_majority(with_versions(found))
            )
            versions = with_versions(found)
        ahead = [voter for voter, version in versions.items() if version > view.version]
        for voter in ahead:
            rings.ask(voter, versions[voter])
        if ahead or not is_majority(versions):
            await pause(ports, ASK_INTERVAL_MS)
    return None
