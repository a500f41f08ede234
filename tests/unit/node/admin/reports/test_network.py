"""Each fault of the network gets its own description, which claims no more than the reports show."""

import pytest

from quorate.cli.inspection.problems import problems_of
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.network import join_sides
from tests.support.protocols.partial_replies import typed
from tests.support.scenarios.network_reports import status_under

FIVE = ["n1", "n2", "n3", "n4", "n5"]
LOSS = {"sent": 100, "lost": 20}


def apart(*side):
    return lambda one, other: one in side and other not in side


def faults(status):
    return [(one["kind"], sorted(one["nodes"])) for one in status["network"]["faults"]]


@pytest.mark.parametrize(
    ("is_cut", "links", "expected"),
    [
        (apart(), {("n1", "n2"): {"sent": 10_000, "lost": 5}, ("n2", "n1"): {"sent": 10, "lost": 1}}, []),
        (apart("n5"), {}, [("silent", ["n5"])]),
        (apart("n5"), {("n2", "n5"): {"sign": "refused"}}, [("stopped", ["n5"])]),
        (apart("n5"), {("n2", "n5"): {"sign": "rejected"}}, [("rejected", ["n2", "n5"])]),
        (apart("n5"), {(one, "n5"): {"sign": "calling"} for one in FIVE[:4]}, [("one-way", FIVE)]),
        (lambda *pair: pair == ("n1", "n3"), {}, [("cut", ["n1", "n3"])]),
        (lambda *pair: pair == ("n1", "n3"), {("n1", "n3"): {"sign": "refused"}}, [("cut", ["n1", "n3"])]),
        (lambda *pair: pair == ("n2", "n3"), {("n3", "n2"): {"sign": "calling"}}, [("one-way", ["n2", "n3"])]),
        (apart(), {("n1", "n2"): LOSS}, [("lossy", ["n1", "n2"])]),
        (apart("n5"), {("n1", "n5"): LOSS, ("n2", "n5"): LOSS}, [("lossy", ["n5"])]),
        (apart("n4"), {("n1", "n5"): LOSS, ("n2", "n5"): LOSS}, [("silent", ["n4"]), ("lossy", ["n5"])]),
    ],
)
def test_the_evidence_decides_the_kind_of_fault(is_cut, links, expected):
    assert faults(status_under(FIVE, is_cut, links)) == expected


def test_a_partition_is_claimed_only_with_reports_from_both_sides():
    near, far = (status_under(FIVE, apart("n4", "n5"), seen_by=name) for name in ("n1", "n5"))
    assert (faults(near), faults(far)) == ([("silent", ["n4", "n5"])], [("silent", ["n1", "n2", "n3"])])
    both = join_sides(typed(ClusterDocument, near), [typed(ClusterDocument, far)]).document
    assert faults(both) == [("partition", ["n4", "n5"])]
    assert [side["nodes"] for side in both["network"]["sides"]] == [FIVE[:3], FIVE[3:]]


@pytest.mark.parametrize(("awaited", "is_advised"), [(["n4"], True), (["n5"], False), (["n4", "n5"], False)])
def test_no_removal_is_advised_for_a_node_that_answers_on_another_side(awaited, is_advised):
    near, far = (status_under(FIVE, lambda *pair: bool({"n4", "n5"} & {*pair}), seen_by=one) for one in ("n1", "n5"))
    near["awaited"] = {"members": awaited, "remedy": "run `quorate force`"}
    both = join_sides(typed(ClusterDocument, near), [typed(ClusterDocument, far)])
    assert (both.awaited is not None) == is_advised


@pytest.mark.parametrize(
    ("properties", "away", "expected"),
    [
        ({}, 1, "works"),
        ({}, 2, "fails"),
        ({"r": 1, "w": 1}, 1, "stale"),
        ({"r": 1, "w": 1}, 3, "fails"),
        ({"when_alone": "accept"}, 1, "works"),
        ({"when_alone": "accept"}, 4, "stale"),
        ({"w": 3}, 1, "works"),
        ({"w": 3, "strict": True}, 1, "fails"),
        ({"conflicts": "none"}, 1, "works"),
        ({"conflicts": "none"}, 2, "fails"),
    ],
)
def test_the_effect_on_a_bucket_follows_from_its_quorums(properties, away, expected):
    status = status_under(FIVE, apart(*FIVE[-away:]), buckets={"carts": BucketProperties(**properties)})
    effects = status["network"]["sides"][0]["effects"]
    assert [one["kind"] for one in effects if "carts" in one["text"] or len(effects) == 1] == [expected]


@pytest.mark.parametrize("properties", [{}, {"r": 1}, {"conflicts": "none"}, {"r": 1, "w": 1}])
def test_the_workers_of_a_lone_host_are_no_quorum(properties):
    def effects(names, workers):
        status = status_under(names, apart(*names[workers:]), buckets={"carts": BucketProperties(**properties)})
        return status["network"]["sides"][0]["effects"]

    assert effects([f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)], 2) == effects(FIVE[:3], 1)


@pytest.mark.parametrize(
    ("names", "listed"), [("c", "bucket c"), ("abc", "buckets a, b and c"), ("abcde", "buckets a, b, c and 2 more")]
)
def test_one_sentence_lists_all_buckets_with_the_same_effect(names, listed):
    buckets = dict.fromkeys(names, BucketProperties(when_alone="accept")) | {"x": BucketProperties(conflicts="none")}
    effects = status_under(FIVE, apart("n4", "n5"), buckets=buckets)["network"]["sides"][0]["effects"]
    assert f"in buckets with the defaults and in {listed}, but" in effects[0]["text"]


def test_status_adds_up_a_hosts_writes_with_one_copy():
    status = status_under(["h1.1", "h1.2", "h2.1", "h3.1"], apart("h1.1", "h1.2"))
    for member in status["members"][:2]:
        member["report"]["single_copy_writes"] = 21
    (line,) = [line for line in problems_of(typed(ClusterDocument, status)) if "42 writes" in line]
    assert line.startswith("h1 ")


def test_a_dead_host_with_many_workers_is_one_fault_and_one_line():
    names = [f"h{host}.{worker}" for host in (1, 2, 3) for worker in range(1, 17)]
    status = status_under(names, apart(*names[32:]))
    assert [one["kind"] for one in status["network"]["sides"][0]["effects"]] == ["works"]
    (line,) = [line for line in problems_of(typed(ClusterDocument, status)) if "h3" in line]
    assert "h3." not in line
