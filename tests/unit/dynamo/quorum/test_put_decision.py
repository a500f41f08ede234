"""A put's verdicts keep their promises for every combination of facts."""

from itertools import product

import pytest

from quorate.dynamo.quorum.put_decision import Need, PutFacts, Verdict, awaits_quorum, decide, facts_of_quorum

YES_OR_NO = (False, True)
VALUES = {
    "quorum": tuple(Need),
    "lone_copy": (Need.MISSED,),
    "has_timed_out": YES_OR_NO,
    "left_ms": (0, 100, 900),
    "may_resend": YES_OR_NO,
    "expected": ((), (2,)),
    "unconfirmed": ((), (2,)),
    "witnesses": tuple(Need),
    "unasked_witnesses": ((), (3,)),
    "awaits_report": YES_OR_NO,
    "has_conflicts": YES_OR_NO,
    "clean_majority": tuple(Need),
    "regions": tuple(Need),
    "lacks_overlap": YES_OR_NO,
    "may_catch_up": YES_OR_NO,
}
ASKS = (Verdict.ASK_EXPECTED_REPLICAS, Verdict.ASK_INDIRECTLY, Verdict.ASK_SUSPECTED_WITNESSES)
UNKNOWN = (Verdict.TOO_FEW_COPIES, Verdict.MAY_HAVE_MISSED_VERSIONS, Verdict.NOT_IN_EVERY_REGION)


def awaits_report(facts):
    awaits_majority = facts.has_conflicts and facts.clean_majority is Need.PENDING
    return (facts.awaits_report or awaits_majority) and not facts.has_timed_out


def must_replace(facts):
    return facts.has_conflicts and facts.clean_majority is not Need.MET


def lacks_something_in_its_region(facts):
    return awaits_replicas(facts) or facts.witnesses is not Need.MET or facts.lacks_overlap


def awaits_replicas(facts):
    return facts.expected or facts.unconfirmed


@pytest.fixture(scope="module")
def cases():
    every = (PutFacts(**dict(zip(VALUES, values, strict=True))) for values in product(*VALUES.values()))
    return [(facts, decide(facts)) for facts in every]


def leading_to(cases, *verdicts):
    found = [facts for facts, verdict in cases if verdict in verdicts]
    assert found
    return found


def test_the_cases_reach_every_verdict(cases):
    assert {verdict for _, verdict in cases} == set(Verdict) - {Verdict.DONE_ALONE}


def test_a_put_is_done_exactly_if_it_lacks_nothing(cases):
    for facts, verdict in cases:
        are_needs_met = facts.quorum is facts.witnesses is facts.regions is Need.MET
        is_in_doubt = awaits_replicas(facts) or awaits_report(facts) or must_replace(facts) or facts.lacks_overlap
        assert (verdict is Verdict.DONE) == (are_needs_met and not is_in_doubt)


def test_a_lone_copy_replaces_the_quorum_but_not_the_witnesses_or_the_second_round():
    alone = {"lone_copy": (Need.MET, Need.PENDING), "quorum": (Need.PENDING, Need.MISSED), "regions": (Need.MET,)}
    ranges = VALUES | alone | {"expected": ((),), "unconfirmed": ((),)}
    for values in product(*ranges.values()):
        facts = PutFacts(**dict(zip(ranges, values, strict=True)))
        is_in_doubt = awaits_report(facts) or must_replace(facts) or lacks_something_in_its_region(facts)
        verdict = decide(facts)
        assert (verdict is Verdict.DONE_ALONE) == (facts.lone_copy is Need.MET and not is_in_doubt)
        assert verdict is not Verdict.DONE and not (verdict is Verdict.WAIT and facts.has_timed_out)


def test_no_put_waits_beyond_its_time_limit(cases):
    assert not any(
        facts.has_timed_out for facts in leading_to(cases, Verdict.WAIT, Verdict.RESEND_AFTER_CATCH_UP, *ASKS)
    )


def test_a_put_waits_only_for_an_answer_that_can_come(cases):
    for facts in leading_to(cases, Verdict.WAIT):
        assert Need.PENDING in (facts.quorum, facts.witnesses, facts.regions) or awaits_report(facts)
    for facts in leading_to(cases, *ASKS):
        assert awaits_replicas(facts) or facts.unasked_witnesses


def test_a_put_with_a_quorum_does_not_give_up_while_an_answer_can_come(cases):
    for facts in leading_to(cases, *UNKNOWN):
        if facts.quorum is not Need.MISSED and not facts.has_timed_out:
            assert Need.PENDING not in (facts.quorum, facts.witnesses, facts.regions)
            assert not (awaits_replicas(facts) or awaits_report(facts))


def test_a_second_round_begins_only_with_all_reports(cases):
    for facts in leading_to(cases, Verdict.REPLACE_MISSED_VERSIONS):
        assert must_replace(facts) and facts.quorum is facts.witnesses is Need.MET
        assert not (awaits_replicas(facts) or awaits_report(facts))


def test_a_put_is_resent_only_for_a_waiting_client_or_where_catching_up_can_help(cases):
    assert all(facts.may_resend for facts in leading_to(cases, Verdict.RESEND_FOR_WAITING_CLIENT))
    for facts in leading_to(cases, Verdict.RESEND_AFTER_CATCH_UP):
        assert facts.may_catch_up and facts.left_ms > 100 and lacks_something_in_its_region(facts)


def test_the_error_blames_other_regions_only_if_nothing_else_is_missing(cases):
    for facts in leading_to(cases, Verdict.NOT_IN_EVERY_REGION):
        assert facts.regions is not Need.MET and not lacks_something_in_its_region(facts)
    assert all(map(lacks_something_in_its_region, leading_to(cases, Verdict.MAY_HAVE_MISSED_VERSIONS)))


def test_no_other_fact_matters_while_the_quorum_is_awaited(cases):
    assert {verdict for facts, verdict in cases if awaits_quorum(facts.quorum, facts.has_timed_out)} == {Verdict.WAIT}


def test_the_papers_put_depends_on_its_quorum_alone():
    verdicts = {quorum: decide(facts_of_quorum(quorum, False)) for quorum in Need}
    assert verdicts == {Need.MET: Verdict.DONE, Need.PENDING: Verdict.WAIT, Need.MISSED: Verdict.TOO_FEW_COPIES}
