"""Decides what a put does next. It does no IO: `put_operation` gathers the facts, and carries out the verdict.

The coordinator has stored the put, and sent it to the key's other replicas, or to fallbacks in their place. It calls
`decide` after each answer, disconnection and timer. The put can no longer end as "not done", because its value exists
and will spread. It is either done, or its outcome is unknown.

In the Dynamo paper, a put is done once W nodes have stored it (SOSP 2007, §4.5). That is also the usual case here, and
the only one in `dynamo.node`. The server promises more: a read sees every acknowledged write, a later write wins, and a
deleted value never returns. So after the W acknowledgements, the put must pass the *guards* below, in order. Each
returns a verdict if it holds the put back, and otherwise None.

Say a key has the replicas A, B and C, with W = 2. A has missed `SET k 1`, and now coordinates `SET k 2`:

    A stores it                                  AWAIT_QUORUM
    B is slow, so the fallback F stores a hint   ASK_EXPECTED_REPLICAS   a read of B and C would miss the put
    B stores it, and reports that it holds 1     REPLACE_MISSED_VERSIONS
    A and B store the second round               DONE
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from quorate.base.limits import CATCH_UP_PAUSE_MS

_CATCH_UP_NEEDS_MS: Final = 3 * CATCH_UP_PAUSE_MS
"""Time for a pause, and for another attempt after it."""


class Need(Enum):
    """The state of something that a put needs before it is done."""

    MET = auto()
    PENDING = auto()
    """A node that could meet it has yet to answer."""
    MISSED = auto()


class PutFacts:
    """What the coordinator knows about a put. The defaults describe a put that needs only its quorum."""

    def __init__(self, quorum: Need, has_timed_out: bool) -> None:
        self.quorum = quorum
        """Whether W nodes, replicas or fallbacks, have stored the put (`put_tally`)."""
        self.has_timed_out = has_timed_out
        """True once the time limit has ended. No node of this region is awaited after that."""
        self.left_ms = 0
        """The time that is left for asking further replicas, or for another attempt."""
        self.may_resend = False
        """True if the client still waits, and the cluster is slow rather than down."""
        self.expected: tuple[int, ...] = ()
        """The replicas that may yet answer, if the quorum is complete only with fallbacks or bootstrapping replicas."""
        self.unconfirmed: tuple[int, ...] = ()
        """If none is expected: the silent replicas, unless another host has confirmed that it cannot reach them."""
        self.witnesses = Need.MET
        """Whether enough replicas have stored a removal. A fallback lacks the value, so it is no *witness*."""
        self.unasked_witnesses: tuple[int, ...] = ()
        """The connected replicas that were passed over, because they are suspected to have failed."""
        self.awaits_report = False
        """True if a healthy replica has yet to answer, and may hold versions that the quorum does not know: because a
        node of the quorum is bootstrapping, or because that replica coordinates the collection that the put
        replaces."""
        self.has_conflicts = False
        """True if a node has reported versions that the put should have replaced, but that its coordinator lacked."""
        self.regions = Need.MET
        """Whether the other regions have stored the put, if its bucket has `w=each`."""
        self.lacks_overlap = False
        """True if the put is strict, and its quorum overlaps an earlier put's perhaps only in bootstrapping replicas.
        These cannot report that put."""
        self.may_catch_up = False
        """True if a bootstrapping replica has stored the put, and may soon be able to report what the put missed."""


class Step(Enum):
    REPLY = auto()
    WAIT = auto()
    ASK = auto()
    """Send the record to further replicas, and wait."""
    RESEND = auto()
    """Send the same record again, after a pause. It keeps its version, so the write takes effect once."""
    SECOND_ROUND = auto()
    """Write a record that also replaces the reported versions. That put replies in place of this one."""
    UNKNOWN = auto()


class Verdict:
    """A step and its reason. The reason of an unknown outcome is the error that the client gets."""

    def __init__(self, step: Step, reason: str) -> None:
        self.step: Final = step
        self.reason: Final = reason


DONE: Final = Verdict(Step.REPLY, "W nodes have stored the write, and no guard holds it back")
AWAIT_QUORUM: Final = Verdict(Step.WAIT, "fewer than W nodes have stored the write so far")
AWAIT_WITNESSES: Final = Verdict(Step.WAIT, "too few replicas have stored the removal so far")
AWAIT_REPORT: Final = Verdict(Step.WAIT, "a replica may yet report versions that the write must replace")
AWAIT_REGIONS: Final = Verdict(Step.WAIT, "another region has yet to store the write")
ASK_EXPECTED_REPLICAS: Final = Verdict(Step.ASK, "fallbacks do not count while a replica may yet answer")
ASK_INDIRECTLY: Final = Verdict(Step.ASK, "the silence may be this host's own bad link, so try through another")
ASK_SUSPECTED_WITNESSES: Final = Verdict(Step.ASK, "the removal needs a suspected replica, which may be merely slow")
RESEND_FOR_WAITING_CLIENT: Final = Verdict(Step.RESEND, "the replicas are slow, and the client would rather wait")
RESEND_AFTER_CATCH_UP: Final = Verdict(Step.RESEND, "a bootstrapping replica can report more once it has caught up")
REPLACE_MISSED_VERSIONS: Final = Verdict(Step.SECOND_ROUND, "a node holds versions that the write must replace")
TOO_FEW_COPIES: Final = Verdict(
    Step.UNKNOWN, "only {stored} of {needed} replicas acknowledged the write, so it may or may not take effect"
)
MAY_HAVE_MISSED_VERSIONS: Final = Verdict(
    Step.UNKNOWN, "the write is stored, but unreachable nodes may hold an older value that it has not replaced"
)
NOT_IN_EVERY_REGION: Final = Verdict(
    Step.UNKNOWN, "the write is stored in this region, and reaches the other regions when they reconnect"
)


def decide(facts: PutFacts) -> Verdict:
    """Return the put's next step."""
    if facts.quorum is Need.PENDING:
        return AWAIT_QUORUM
    if facts.quorum is Need.MISSED:
        return RESEND_FOR_WAITING_CLIENT if facts.may_resend else TOO_FEW_COPIES
    return (
        _guard_fallbacks(facts)
        or _guard_witnesses(facts)
        or _guard_missed_versions(facts)
        or _guard_regions(facts)
        or _guard_unmet_needs(facts)
        or DONE
    )


def _guard_fallbacks(facts: PutFacts) -> Verdict | None:
    """A read of two replicas can miss a write that only the third and a fallback hold. So fallbacks count only in a
    partition: when no further replica is expected (`node.common.parts.outages`), and another host cannot reach one
    either (`node.common.parts.indirect_requests`)."""
    if not facts.expected and not facts.unconfirmed:
        return None
    if not facts.has_timed_out:
        return ASK_EXPECTED_REPLICAS if facts.expected else ASK_INDIRECTLY
    return RESEND_FOR_WAITING_CLIENT if facts.may_resend else _unknown_outcome(facts)


def _guard_witnesses(facts: PutFacts) -> Verdict | None:
    """If only fallbacks stored a removal, the value would return with the replicas. So try every replica."""
    if facts.witnesses is Need.MET:
        return None
    if facts.witnesses is Need.PENDING:
        return AWAIT_WITNESSES
    if facts.has_timed_out:
        return RESEND_FOR_WAITING_CLIENT if facts.may_resend else None
    return ASK_SUSPECTED_WITNESSES if facts.unasked_witnesses and facts.left_ms > 0 else None


def _guard_missed_versions(facts: PutFacts) -> Verdict | None:
    """A put replaces the versions that its coordinator holds. Any other would survive as a sibling, although it is
    older. So collect the replicas' reports, and replace what they name (`values.plain.second_round`)."""
    if facts.awaits_report:
        return AWAIT_REPORT
    return REPLACE_MISSED_VERSIONS if facts.has_conflicts and facts.witnesses is Need.MET else None


def _guard_regions(facts: PutFacts) -> Verdict | None:
    """Wait for other regions last, because a second round would have to wait for them again."""
    return AWAIT_REGIONS if facts.regions is Need.PENDING and not facts.has_timed_out else None


def _guard_unmet_needs(facts: PutFacts) -> Verdict | None:
    """No answer is left to wait for. If the put still lacks something, only another attempt can help."""
    if facts.witnesses is Need.MET and facts.regions is Need.MET and not facts.lacks_overlap:
        return None
    if facts.may_catch_up and facts.left_ms > _CATCH_UP_NEEDS_MS:
        return RESEND_AFTER_CATCH_UP
    return _unknown_outcome(facts)


def _unknown_outcome(facts: PutFacts) -> Verdict:
    return MAY_HAVE_MISSED_VERSIONS if facts.regions is Need.MET else NOT_IN_EVERY_REGION
