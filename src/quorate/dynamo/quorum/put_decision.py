"""Decides what a put does next. It does no IO: `put_operation` gathers the facts, and carries out the verdict.

The coordinator has stored the put, and sent it to the key's other replicas, or to fallbacks in their place. It calls
`decide` after each answer, disconnection and timer. The put can no longer end as "not done", because its value exists
and will spread. It is either done, or its outcome is unknown.

In the Dynamo paper, a put is done once W nodes have stored it (SOSP 2007, §4.5). That is also the usual case here, and
the only one in `dynamo.node`. The server promises more: a read sees every acknowledged write, a later write wins, and a
deleted value never returns. So after the W acknowledgements, the put must pass the *guards* below, in order. Each
returns a verdict if it holds the put back, and otherwise None.

Say a key has the replicas A, B and C, with W = 2. A has missed `SET k 1`, and now coordinates `SET k 2`:

    A stores it                                  WAIT
    B is slow, so the fallback F stores a hint   ASK_EXPECTED_REPLICAS   a read of B and C would miss the put
    B stores it, and reports that it holds 1     REPLACE_MISSED_VERSIONS
    A and B store the second round               DONE

With `when_alone=accept`, a host that has given up on all others needs only its own copy in place of W. The guards
about what the put replaces still apply.

A batched put that meets none of these cases replies without `decide`, once W replicas have stored it (`put_batches`).
"""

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
    """What the coordinator knows about a put. No fact has a default, so none can be left out."""

    def __init__(
        self,
        *,
        quorum: Need,
        lone_copy: Need,
        has_timed_out: bool,
        left_ms: int,
        may_resend: bool,
        expected: tuple[int, ...],
        unconfirmed: tuple[int, ...],
        witnesses: Need,
        unasked_witnesses: tuple[int, ...],
        awaits_report: bool,
        has_conflicts: bool,
        clean_majority: Need,
        regions: Need,
        lacks_overlap: bool,
        may_catch_up: bool,
    ) -> None:
        self.quorum = quorum
        """Whether W nodes, replicas or fallbacks, have stored the put (`put_tally`)."""
        self.lone_copy = lone_copy
        """Whether this host has stored the put, if it serves the bucket alone. Otherwise `MISSED`."""
        self.has_timed_out = has_timed_out
        """True once the time limit has ended. No node is awaited after that."""
        self.left_ms = left_ms
        """The time that is left for asking further replicas, or for another attempt."""
        self.may_resend = may_resend
        """True if the attempt has timed out or lost its connections, the cluster is slow rather than down, and the
        client still waits."""
        self.expected = expected
        """The replicas that may yet answer, if the quorum is complete only with fallbacks, bootstrapping replicas or
        borrowed copies (`put_tally`)."""
        self.unconfirmed = unconfirmed
        """The silent replicas of such a quorum, unless another host has confirmed that it cannot reach them."""
        self.witnesses = witnesses
        """Whether enough replicas have stored a removal. A fallback lacks the value, so it is no *witness*."""
        self.unasked_witnesses = unasked_witnesses
        """The connected replicas that were passed over, because they are suspected to have failed."""
        self.awaits_report = awaits_report
        """True if a healthy replica has yet to answer, and may hold versions that the quorum does not know: because a
        node of the quorum is bootstrapping, or because that replica coordinates the collection that the put
        replaces."""
        self.has_conflicts = has_conflicts
        """True if a node has reported versions that the put should have replaced, but that its coordinator lacked."""
        self.clean_majority = clean_majority
        """Whether the conflicts come from a race, and a majority of the replicas has stored the put without reporting
        any. It is pending only briefly."""
        self.regions = regions
        """Whether the other regions have stored the put, if its bucket has `w=each`."""
        self.lacks_overlap = lacks_overlap
        """True if the put is strict, and its quorum overlaps an earlier put's perhaps only in bootstrapping replicas.
        These cannot report that put."""
        self.may_catch_up = may_catch_up
        """True if a bootstrapping replica has stored the put, and may soon be able to report what the put missed."""


def facts_of_quorum(quorum: Need, has_timed_out: bool) -> PutFacts:
    """The facts of the paper's put, which needs only its quorum."""
    return PutFacts(
        quorum=quorum,
        lone_copy=Need.MISSED,
        has_timed_out=has_timed_out,
        left_ms=0,
        may_resend=False,
        expected=(),
        unconfirmed=(),
        witnesses=Need.MET,
        unasked_witnesses=(),
        awaits_report=False,
        has_conflicts=False,
        clean_majority=Need.MET,
        regions=Need.MET,
        lacks_overlap=False,
        may_catch_up=False,
    )


class Verdict(Enum):
    """A put's next step."""

    DONE = auto()
    DONE_ALONE = auto()
    """Only this host has the put, and the reply says so."""
    WAIT = auto()
    """An answer can still come."""
    ASK_EXPECTED_REPLICAS = auto()
    """Fallbacks do not count while a replica may yet answer."""
    ASK_INDIRECTLY = auto()
    """The silence may be this host's own bad link, so try through another."""
    ASK_SUSPECTED_WITNESSES = auto()
    """The removal needs a suspected replica, which may be merely slow."""
    RESEND_FOR_WAITING_CLIENT = auto()
    """Send the same record again, after a pause. It keeps its version, so the write takes effect once."""
    RESEND_AFTER_CATCH_UP = auto()
    """The same, because a bootstrapping replica can report more once it has caught up."""
    REPLACE_MISSED_VERSIONS = auto()
    """Begin a second round, which also replaces the reported versions. That put replies in place of this one."""
    TOO_FEW_COPIES = auto()
    """This and the following verdicts end the put as unknown, with the error of the same name."""
    MAY_HAVE_MISSED_VERSIONS = auto()
    NOT_IN_EVERY_REGION = auto()


TOO_FEW_COPIES: Final = "only {stored} of {needed} replicas acknowledged the write, so it may or may not take effect"
MAY_HAVE_MISSED_VERSIONS: Final = (
    "the write is stored, but unreachable nodes may hold an older value that it has not replaced"
)
NOT_IN_EVERY_REGION: Final = "the write is stored in this region, and reaches the other regions when they reconnect"


def awaits_quorum(quorum: Need, has_timed_out: bool) -> bool:
    """True if the verdict is `WAIT` for a put that cannot end alone. The coordinator then gathers no facts."""
    return quorum is Need.PENDING and not has_timed_out


def decide(facts: PutFacts) -> Verdict:
    """Return the put's next step."""
    if facts.lone_copy is Need.MET:
        return (
            _guard_witnesses(facts) or _guard_missed_versions(facts) or _guard_unmet_needs(facts) or Verdict.DONE_ALONE
        )
    if awaits_quorum(facts.quorum, facts.has_timed_out) or (
        facts.lone_copy is Need.PENDING and not facts.has_timed_out
    ):
        return Verdict.WAIT
    if facts.quorum is not Need.MET:
        return Verdict.RESEND_FOR_WAITING_CLIENT if facts.may_resend else Verdict.TOO_FEW_COPIES
    return (
        _guard_fallbacks(facts)
        or _guard_witnesses(facts)
        or _guard_missed_versions(facts)
        or _guard_pending_regions(facts)
        or _guard_unmet_needs(facts)
        or (Verdict.DONE if facts.regions is Need.MET else Verdict.NOT_IN_EVERY_REGION)
    )


def _guard_fallbacks(facts: PutFacts) -> Verdict | None:
    """A read of two replicas can miss a write that only the third and a fallback hold. So fallbacks count only in a
    partition: when no further replica is expected (`node.common.peers.outages`), and another host cannot reach one
    either (`node.common.peers.indirect_requests`)."""
    if not facts.expected and not facts.unconfirmed:
        return None
    if not facts.has_timed_out:
        return Verdict.ASK_EXPECTED_REPLICAS if facts.expected else Verdict.ASK_INDIRECTLY
    return Verdict.RESEND_FOR_WAITING_CLIENT if facts.may_resend else Verdict.MAY_HAVE_MISSED_VERSIONS


def _guard_witnesses(facts: PutFacts) -> Verdict | None:
    """If only fallbacks stored a removal, the value would return with the replicas. So try every replica."""
    if facts.witnesses is Need.MET:
        return None
    if facts.has_timed_out:
        return Verdict.RESEND_FOR_WAITING_CLIENT if facts.may_resend else Verdict.MAY_HAVE_MISSED_VERSIONS
    if facts.witnesses is Need.PENDING:
        return Verdict.WAIT
    return Verdict.ASK_SUSPECTED_WITNESSES if facts.unasked_witnesses and facts.left_ms > 0 else None


def _guard_missed_versions(facts: PutFacts) -> Verdict | None:
    """A put replaces the versions that its coordinator holds. Any other would survive as a sibling, although it is
    older. So collect the replicas' reports, and replace what they name (`values.plain.second_round`).

    Of two racing writes, the one that reaches a majority first needs no second round. Its conflicts are ignored, as if
    they had come late."""
    awaits_majority = facts.has_conflicts and facts.clean_majority is Need.PENDING
    if (facts.awaits_report or awaits_majority) and not facts.has_timed_out:
        return Verdict.WAIT
    must_replace = facts.has_conflicts and facts.clean_majority is not Need.MET
    return Verdict.REPLACE_MISSED_VERSIONS if must_replace and facts.witnesses is Need.MET else None


def _guard_pending_regions(facts: PutFacts) -> Verdict | None:
    """Wait for other regions last, because a second round would have to wait for them again."""
    return Verdict.WAIT if facts.regions is Need.PENDING and not facts.has_timed_out else None


def _guard_unmet_needs(facts: PutFacts) -> Verdict | None:
    """No answer is left to wait for. If this region still lacks something, only another attempt can help. That error
    comes before the one about other regions, which catch up without the client."""
    if facts.witnesses is Need.MET and not facts.lacks_overlap:
        return None
    if facts.may_catch_up and facts.left_ms > _CATCH_UP_NEEDS_MS and not facts.has_timed_out:
        return Verdict.RESEND_AFTER_CATCH_UP
    return Verdict.MAY_HAVE_MISSED_VERSIONS
