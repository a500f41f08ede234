"""Quorum tallies agree with a brute-force model that inspects the whole history each time (SOSP 2007, §4.5)."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.quorum import get_tally
from quorate.dynamo.quorum.get_tally import GetTally
from quorate.dynamo.quorum.put_decision import Need
from quorate.dynamo.quorum.put_tally import PutTally
from tests.support.project.sampling import examples

REPLICAS = (1, 2, 3, 4, 5)
events = st.lists(st.tuples(st.sampled_from([*REPLICAS, 9]), st.booleans()), max_size=15)


@examples(30)
@given(needed=st.integers(1, 5), history=events)
def test_a_put_tally_decides_once_and_agrees_with_the_full_history(
    needed: int, history: list[tuple[int, bool]]
) -> None:
    tally = PutTally(needed, REPLICAS[0], REPLICAS[1:])
    first: dict[int, bool] = {}
    for member, acknowledged in history:
        (tally.on_acknowledged if acknowledged else tally.on_failed)(member)
        if member in REPLICAS:
            first.setdefault(member, acknowledged)
        acks = sum(first.values())
        fails = len(first) - acks
        assert tally.quorum is (Need.MET if acks >= needed else Need.MISSED if fails > 5 - needed else Need.PENDING)
        assert tally.acknowledged == acks
        assert sorted(tally.missing()) == [m for m in REPLICAS if not first.get(m, False)]
    tally.on_deadline([])
    assert tally.quorum is (Need.MET if sum(first.values()) >= needed else Need.MISSED)


answers = st.lists(
    st.tuples(st.sampled_from([*REPLICAS, 9]), st.sampled_from(["fail", "absent", "x", "y"]), st.booleans()),
    max_size=20,
)
DIGESTS = {"absent": 0, "x": 11, "y": 22}


@examples(30)
@given(needed=st.integers(1, 5), asked=st.integers(1, 5), history=answers)
def test_a_get_succeeds_with_r_consistent_answers_and_fails_only_when_that_is_impossible(
    needed: int, asked: int, history: list[tuple[int, str, bool]]
) -> None:
    tally = GetTally(needed, list(REPLICAS[:asked]), list(REPLICAS[asked:]))
    answered: dict[int, int] = {}
    failed: set[int] = set()
    bodies = {0}
    done = False
    for member, answer, full in history:
        if done:
            break
        counts = member in tally.awaited or member in answered
        if answer == "fail":
            # A complete answer still counts after its member has failed.
            counts = counts and (member not in answered or answered[member] not in bodies)
            verdict = tally.on_failed(member)
            if counts:
                answered.pop(member, None)
                failed.add(member)
        else:
            digest = DIGESTS[answer]
            verdict = tally.on_answer(member, digest, b"body" if full and digest else b"")
            if counts:
                answered[member] = digest
                if full and digest:
                    bodies.add(digest)
        assert tally.answers == answered
        explained = all(digest in bodies for digest in answered.values())
        if verdict == get_tally.DONE:
            assert len(answered) >= needed
            assert explained
            done = True
        elif verdict == get_tally.FETCH:
            assert len(answered) >= needed
            assert tally.members_to_fetch()
        elif verdict == get_tally.ASK_ANOTHER:
            assert tally.take_unasked() in REPLICAS
        elif verdict == get_tally.FAIL:
            assert len(REPLICAS) - len(failed) < needed
            done = True
        else:
            assert not counts or len(answered) < needed
    if not done and len(answered) >= needed and answered:
        assert tally.members_to_fetch()


@examples(30)
@given(st.dictionaries(st.sampled_from(REPLICAS), st.sampled_from([0, 11, 22]), min_size=1))
def test_exactly_the_replicas_with_another_digest_are_outdated(answered: dict[int, int]) -> None:
    tally = GetTally(len(answered), list(answered), [])
    for member, digest in answered.items():
        tally.on_answer(member, digest, b"")
    assert tally.behind(11) == [member for member, digest in answered.items() if digest != 11]
