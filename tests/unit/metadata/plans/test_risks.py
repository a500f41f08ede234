"""Which buckets could lose acknowledged writes if one host is lost, and the advice that the operator gets."""

import msgspec

from quorate.dynamo.ring.buckets import DEFAULTS, BucketSettings, BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.interface.store import Admin
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.plans.risks import RISKS_MAX, find_risks, permanently_refused
from quorate.metadata.plans.succession import advance_stage, with_buckets, with_changes
from tests.property.transition_model import member
from tests.support.clusters.bootstrap_cluster import cluster_with_data, restart_with_empty_disk


def metadata_with_hosts(hosts: str, table: BucketTable) -> ClusterMetadata:
    """Return metadata with one member for each letter in `hosts`. The letter names the member's host."""
    members = [msgspec.structs.replace(member(number), host=host) for number, host in enumerate(hosts, start=1)]
    return ClusterMetadata(staged(create_ring("c" * 32, members, 16)), table)


def risks_found(metadata: ClusterMetadata) -> list[tuple[str | None, str, str]]:
    placements = JointPlacements(metadata.ring)
    return [(risk.bucket, risk.text, risk.remedy) for risk in find_risks(metadata, placements)]


def test_the_defaults_of_a_cluster_of_several_hosts_are_safe() -> None:
    for hosts, copies in (("ab", 2), ("abc", 3), ("abcde", 3), ("aabbcc", 3)):
        assert risks_found(metadata_with_hosts(hosts, BucketTable(copies))) == []


def test_each_durability_risk_is_named_with_its_remedy() -> None:
    ((bucket, text, remedy),) = risks_found(metadata_with_hosts("a", BucketTable(1)))
    assert (bucket, text) == (None, "a single copy") and "quorate start --join" in remedy
    assert risks_found(metadata_with_hosts("aaa", BucketTable()))[0][1] == "all copies are on one host"
    assert risks_found(metadata_with_hosts("aab", BucketTable()))[0][1] == "2 of 3 copies share a host, and w=2"
    table = BucketTable(
        buckets={b"one": BucketSettings(n=1), b"a b": BucketSettings(w=1), b"like all": BucketSettings(ttl=1)}
    )
    assert [(bucket, remedy) for bucket, _, remedy in risks_found(metadata_with_hosts("abcd", table))] == [
        ("one", "Run `quorate bucket set one n=default`."),
        ("a b", "Run `quorate bucket set 'a b' w=2`."),
    ]
    assert (
        risks_found(metadata_with_hosts("abc", BucketTable(1)))[0][2]
        == "Run `quorate bucket set --defaults n=default`."
    )


def test_databases_with_the_default_quorum_share_one_warning() -> None:
    table = BucketTable()
    for name in (b"db1", b"db2"):
        table = table.changed(name, {"conflicts": "none", "placement": "together"})
    assert [bucket for bucket, _, _ in risks_found(metadata_with_hosts("aaa", table))] == [None]


def test_following_the_suggested_remedy_removes_a_durability_risk() -> None:
    for table in (BucketTable(1), BucketTable(defaults=BucketSettings(w=1))):
        present = metadata_with_hosts("abc", table)
        name, _, value = risks_found(present)[0][2].strip("`.").split()[-1].partition("=")
        changed = with_buckets(present, with_changes(present, DEFAULTS, {name: value}))
        while changed.ring.transition is not None:
            changed = advance_stage(changed)
        assert risks_found(changed) == []


def test_copies_that_are_still_being_made_do_not_count_towards_durability() -> None:
    present = metadata_with_hosts("abc", BucketTable(1))
    begun = with_buckets(present, BucketTable(3))
    assert risks_found(begun)[0][1] == "copies are still being made"
    assert risks_found(advance_stage(begun)) == []


def test_the_risk_report_for_many_buckets_takes_few_lines() -> None:
    table = BucketTable(buckets={b"b%d" % number: BucketSettings(w=1) for number in range(100)})
    rows = risks_found(metadata_with_hosts("abc", table))
    assert len(rows) == RISKS_MAX + 1 and rows[-1][1] == f"{100 - RISKS_MAX} more buckets are at risk"


def test_status_warns_until_a_lost_disk_is_filled() -> None:
    nodes = cluster_with_data()

    def warnings() -> list[str]:
        answer = nodes.call(nodes.nodes[1].admin.inspection.status)
        assert isinstance(answer, Admin)
        return [warning["text"] for warning in answer.document["warnings"]]

    assert warnings() == []
    restart_with_empty_disk(nodes, 2)
    assert warnings() == ["the replicas on n2 are still being filled"]
    nodes.world.run(30_000)
    assert warnings() == []


def test_the_remedy_for_an_explicit_n_of_1_is_to_reset_it_to_the_default() -> None:
    """Two nodes on one machine are one host in the risk report, but they still make the default n 2."""
    table = BucketTable(2, defaults=BucketSettings(n=1))
    for hosts in ("aa", "ab"):
        assert risks_found(metadata_with_hosts(hosts, table)) == [
            (None, "n=1 keeps a single copy", "Run `quorate bucket set --defaults n=default`.")
        ]


def test_buckets_that_need_more_nodes_than_remain_are_reported() -> None:
    table = BucketTable(
        buckets={b"most": BucketSettings(n=3, r=1, w=3), b"one": BucketSettings(n=1), b"w": BucketSettings(w=1)}
    )
    for hosts, expected in (
        (
            "a",
            {"w": "w n=default w=default", None: "--defaults n=default", "most": "most n=default r=default w=default"},
        ),
        ("ab", {"most": "most n=default r=default w=default"}),
        ("abc", {}),
    ):
        metadata = metadata_with_hosts(hosts, table)
        refused = permanently_refused(metadata)
        assert {risk.bucket: risk.remedy.split("`")[1].partition("set ")[2] for risk in refused} == expected
        for risk in refused:
            _, *values = risk.remedy.split("`")[1].partition("set ")[2].split()
            changes = dict(value.split("=") for value in values)
            name = DEFAULTS if risk.bucket is None else risk.bucket.encode()
            metadata = msgspec.structs.replace(metadata, buckets=with_changes(metadata, name, changes))
        assert permanently_refused(metadata) == []


def test_durability_risks_count_hosts_within_each_region() -> None:
    places = zip("abcddd", ["eu"] * 3 + ["us"] * 3, strict=True)
    members = [
        msgspec.structs.replace(member(number), host=host, region=region)
        for number, (host, region) in enumerate(places, start=1)
    ]
    table = BucketTable(buckets={b"safe": BucketSettings(regions="eu"), b"there": BucketSettings(regions="us")})
    present = ClusterMetadata(staged(create_ring("c" * 32, members, 16)), table)
    assert [risk[:2] for risk in risks_found(present)] == [
        (None, "all copies are on one host in us"),
        ("there", "all copies are on one host in us"),
    ]
    assert "`quorate start --region us --join HOST:PEERPORT`" in risks_found(present)[0][2]
