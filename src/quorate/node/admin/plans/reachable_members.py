"""Finds out whether certain members are running, by asking every reachable member to probe them.

An operator who declares a member lost may have mistyped its name, or may be on the wrong side of a network partition. A
probe from one node is not enough, because only that node's link to the member may be down.
"""

from functools import partial
from typing import Final

from quorate.base.errors import PeerError
from quorate.base.limits import MEMBERS_MAX
from quorate.dynamo.gossip.answers import answers, answers_with_own
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import Peers
from quorate.metadata.messages import ReachableAsk, ReachableReply
from quorate.node.common.context import NodeContext

PROBE_TIMEOUT_MS: Final = 700
"""A member that takes longer to answer a probe counts as unreachable."""
SURVEY_TIMEOUT_MS: Final = 1_200

ProbeResults = dict[int, list[int]]
"""Maps each probed member that is running to the members whose probes it answered."""


async def find_reachable(node: NodeContext, members: list[int]) -> tuple[ProbeResults, list[int]]:
    """Have every reachable node probe `members`. Returns those that answered a probe, and the nodes that took part."""
    others = [number for number in node.view.other_numbers if number not in members]
    question = partial(ReachableAsk, remaining_ms=SURVEY_TIMEOUT_MS, members=members)
    replies = await answers_with_own(
        node.peers, others, question, SURVEY_TIMEOUT_MS, partial(probe_members, node.peers)
    )
    present: ProbeResults = {}
    for prober, reply in replies.items():
        for member in reply.answering:
            present.setdefault(member, []).append(prober)
    return present, list(replies)


async def probe_members(peers: Peers, question: ReachableAsk) -> ReachableReply:
    if len(question.members) > MEMBERS_MAX:
        raise PeerError(f"a peer asked about too many members in one message: {len(question.members)}")
    return ReachableReply(question.id, sorted(await answers(peers, question.members, Probe, PROBE_TIMEOUT_MS)))
