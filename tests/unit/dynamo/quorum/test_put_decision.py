"""A put's verdicts keep their promises for every combination of facts."""

from itertools import product

import pytest

from quorate.dynamo.quorum import put_decision
from quorate.dynamo.quorum.put_decision import Need, PutFacts, Step, Verdict, decide

YES_OR_NO = (False, True)
VALUES = {
    "quorum": tuple(Need),
    "has_timed_out": YES_OR_NO,
    "left_ms": (0, 100, 900),
    "may_resend": YES_OR_NO,
    "expected": ((), (2,)),
    "unconfirmed": ((), (2,)),
    "witnesses": tuple(Need),
    "unasked_witnesses": ((), (3,)),
    "awaits_report": YES_OR_NO,
    "has_conflicts": YES_OR_NO,
    "regions": tuple(Need),
    "lacks_overlap": YES_OR_NO,
    "may_catch_up": YES_OR_NO,
}


def facts_with(**values):
    facts = PutFacts(Need.MET, False)
    for name, value in values.items():
        setattr(facts, name, value)
    return facts


def is_possible(facts):
    is_awaiting = Need.PENDING in (facts.quorum, facts.witnesses) or facts.awaits_report
    return not (facts.has_timed_out and (is_awaiting or facts.left_ms)) and not (facts.expected and facts.unconfirmed)


def awaits_replicas(facts):
    return facts.expected or facts.unconfirmed


@pytest.fixture(scope="module")
def cases():
    every = (facts_with(**dict(zip(VALUES, values, strict=True))) for values in product(*VALUES.values()))
    return [(facts, decide(facts)) for facts in every if is_possible(facts)]


def leading_to(cases, *steps):
    found = [facts for facts, verdict in cases if verdict.step in steps]
    assert found
    return found


def test_the_cases_cover_every_fact_and_reach_every_verdict(cases):
    assert all(hasattr(facts_with(), name) for name in VALUES)
    assert {name for name in dir(facts_with()) if not name.startswith("_")} == set(VALUES)
    verdicts = {one for one in vars(put_decision).values() if isinstance(one, Verdict)}
    assert {verdict for _, verdict in cases} == verdicts


def test_a_put_is_done_exactly_if_it_lacks_nothing(cases):
    for facts, verdict in cases:
        are_needs_met = facts.quorum is facts.witnesses is facts.regions is Need.MET
        is_in_doubt = awaits_replicas(facts) or facts.awaits_report or facts.has_conflicts or facts.lacks_overlap
        assert (verdict.step is Step.REPLY) == (are_needs_met and not is_in_doubt)


def test_no_put_waits_beyond_its_time_limit(cases):
    assert not any(facts.has_timed_out for facts in leading_to(cases, Step.WAIT, Step.ASK))


def test_a_put_waits_only_for_an_answer_that_can_come(cases):
    for facts in leading_to(cases, Step.WAIT):
        assert Need.PENDING in (facts.quorum, facts.witnesses, facts.regions) or facts.awaits_report
    for facts in leading_to(cases, Step.ASK):
        assert awaits_replicas(facts) or facts.unasked_witnesses


def test_a_put_with_a_quorum_does_not_give_up_while_an_answer_can_come(cases):
    for facts in leading_to(cases, Step.UNKNOWN):
        if facts.quorum is not Need.MISSED and not facts.has_timed_out:
            assert Need.PENDING not in (facts.quorum, facts.witnesses, facts.regions)
            assert not (awaits_replicas(facts) or facts.awaits_report)


def test_a_second_round_begins_only_with_all_reports(cases):
    for facts in leading_to(cases, Step.SECOND_ROUND):
        assert facts.has_conflicts and facts.quorum is facts.witnesses is Need.MET
        assert not (awaits_replicas(facts) or facts.awaits_report)


def test_a_put_is_resent_only_for_a_waiting_client_or_within_its_time_limit(cases):
    for facts in leading_to(cases, Step.RESEND):
        assert facts.may_resend or (facts.may_catch_up and facts.left_ms > 100)


def test_the_papers_put_depends_on_its_quorum_alone():
    steps = {quorum: decide(PutFacts(quorum, False)).step for quorum in Need}
    assert steps == {Need.MET: Step.REPLY, Need.PENDING: Step.WAIT, Need.MISSED: Step.UNKNOWN}
