"""Routes the messages of the ring's Paxos to their handlers, and validates the rings inside them on arrival."""

from quorate.base.errors import PeerError
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.paxos import protocol
from quorate.net.dispatch import Dispatch, ignoring_age
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.voter_recovery import VoterRecovery


def register_paxos(dispatch: Dispatch, rings: CurrentRing, decisions: RingDecisions, recovery: VoterRecovery) -> None:
    def check(*values: protocol.RingValue | None) -> None:
        for value in values:
            if value is not None and decode_ring_value(value).ring.partitions != rings.view.ring.partitions:
                raise PeerError(
                    "a peer sent a ring with a different number of partitions, but that number cannot change"
                )

    dispatch.register(
        {
            protocol.Prepare: ignoring_age(decisions.vote),
            protocol.Accept: ignoring_age(decisions.vote),
            protocol.Promise: ignoring_age(decisions.on_reply),
            protocol.Assent: ignoring_age(decisions.on_reply),
            protocol.Refusal: ignoring_age(decisions.on_reply),
            protocol.Announcement: lambda member, message, age_ms: rings.learn(message.ring),
            protocol.RingAsk: ignoring_age(rings.on_ring_ask),
            protocol.RecoveryQuestion: ignoring_age(recovery.on_question),
            protocol.RecoveryAnswer: ignoring_age(recovery.on_answer),
        }
    )
    dispatch.add_check(protocol.Prepare, lambda message: check(message.catch_up))
    dispatch.add_check(protocol.Accept, lambda message: check(message.value, message.catch_up))
    dispatch.add_check(protocol.Promise, lambda message: check(message.accepted and message.accepted.value))
    for kind in (protocol.Refusal, protocol.Announcement, protocol.RecoveryAnswer):
        dispatch.add_check(kind, lambda message: check(message.ring))
