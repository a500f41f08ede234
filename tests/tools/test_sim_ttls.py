"""The simulator's checks of TTL changes judge known good and bad histories correctly."""

from msgspec.structs import replace

from quorate.dynamo.versions.kinds import EXPIRY_CHANGED, with_ttl_changes
from quorate.dynamo.versions.record import Record, Sibling
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.values.versions.ended_entries import new_forward_id
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, LifetimeEntry
from quorate_testing.sim.checks.checkers import check_no_value_rewritten
from quorate_testing.sim.storage.ttl_client import check_lifetimes, least_change_counts
from tests.tools.sim_histories import FIRST_RECORD, KEY, A, B, failed_checks, observer_of, record, sibling, write

REWRITTEN_RECORD = record({A: 2}, sibling(A, 2, b"one"))


def history(expiry_ms: int, change: int) -> History:
    return History(lifetimes=[LifetimeEntry(KEY, 5, expiry_ms, {(A, 1): change})])


def changed_to(value: Sibling, expiry_ms: int) -> Sibling:
    """The value after one more change of its lifetime."""
    return replace(value, kind=value.kind + EXPIRY_CHANGED, expiry_ms=expiry_ms)


def test_the_ttl_check_requires_a_ttl_change_to_last_as_long_as_its_value() -> None:
    changed = record({A: 1}, changed_to(FIRST_RECORD.siblings[0], 700))
    assert check_lifetimes(history(700, 1), KEY, changed) == []
    assert failed_checks(check_lifetimes(history(700, 1), KEY, FIRST_RECORD)) == ["life"]
    assert check_lifetimes(history(700, 1), KEY, REWRITTEN_RECORD) == [], "the value has been replaced"
    assert check_lifetimes(history(700, 1), b"other", FIRST_RECORD) == []


def test_the_ttl_check_expects_the_later_change_or_the_longer_of_two_concurrent_ones() -> None:
    once = changed_to(FIRST_RECORD.siblings[0], 700)
    for standing in (changed_to(once, 100), changed_to(FIRST_RECORD.siblings[0], 900), changed_to(once, 0)):
        assert check_lifetimes(history(700, 1), KEY, record({A: 1}, standing)) == []
    assert failed_checks(check_lifetimes(history(0, 1), KEY, record({A: 1}, once))) == ["life"]


def test_ttls_are_not_checked_after_a_data_loss_that_the_guarantees_allow() -> None:
    lossy = history(700, 1)
    lossy.losses_us.append(9)
    assert check_lifetimes(lossy, KEY, FIRST_RECORD) == []


def test_the_observer_treats_a_version_with_a_changed_ttl_as_the_same_write() -> None:
    observer = observer_of(FIRST_RECORD, record({A: 1}, changed_to(FIRST_RECORD.siblings[0], 700)))
    assert observer.violations == []
    assert (KEY, (A, 1)) in observer.lifetimes_changed
    assert failed_checks(observer_of(FIRST_RECORD, record({A: 1}, sibling(A, 1, b"two"))).violations) == ["dot"]


def rewritten_records(*counters: int) -> list[Record]:
    return [record({A: counter}, sibling(A, counter, b"one")) for counter in counters]


def test_a_value_that_was_rewritten_too_often_is_reported() -> None:
    once = [write(b"one", acked={A: 1})]
    assert check_no_value_rewritten(once, observer_of(FIRST_RECORD, REWRITTEN_RECORD)) == [], (
        "a put may have a second round"
    )
    assert check_no_value_rewritten(once, observer_of(*rewritten_records(1, 2, 3))) == [], "with numbers of its own"
    observer = observer_of(*rewritten_records(1, 1 + COUNTERS_PER_PUT, 1 + 2 * COUNTERS_PER_PUT))
    assert failed_checks(check_no_value_rewritten(once, observer)) == [Check.RESURRECTION]
    assert check_no_value_rewritten([write(b"one", acked={A: 1}, unknown=True)], observer) == []


def test_a_value_that_is_shown_with_the_ttl_of_a_later_one_need_not_have_its_count() -> None:
    def shown(actor: int, changes: int) -> Sibling:
        return Sibling(actor, 1, actor, b"v", kind=with_ttl_changes(0, changes), expiry_ms=900)

    assert least_change_counts([shown(1, 3), shown(2, 5), shown(3, 5)], 700) == {(1, 1): 4, (2, 1): 1, (3, 1): 6}


def test_the_versions_of_a_repeated_forward_are_bounded() -> None:
    forward_id = new_forward_id(lambda bound: 7)

    def failed_with(*actors: int) -> list[str]:
        versions = [
            sibling(actor, 10**6 * place + 1, b"one", operation=forward_id) for place, actor in enumerate(actors)
        ]
        observer = observer_of(*[record({one.actor: one.counter}, one) for one in versions])
        return failed_checks(check_no_value_rewritten([write(b"one", acked={A: 1})], observer))

    assert failed_with(A, A, B, B) == []
    assert failed_with(A, A, A) == [Check.RESURRECTION]
    assert failed_with(*range(A, A + 7)) == [Check.RESURRECTION]
