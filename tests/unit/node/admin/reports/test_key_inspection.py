"""`where` shows every copy of a key: values, short dots and clocks, hints, and what each replica lacks."""

import pytest

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.limits import PREVIEW_BYTES_MAX
from quorate.cli.inspection.where import print_replicas
from quorate.interface.calls.reports import LocateKey
from quorate.interface.reports.documents import WhereDocument
from quorate.interface.reports.key_copies import compare_copies, join_sides
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.partial_replies import typed


def where(cluster, node):
    return cluster.call(lambda reply: cluster.nodes[node].admin.call(LocateKey(b"k", b"b"), reply)).document


def written(copy):
    return [f"{one['preview']}@{one['short_dot']}" for one in copy["siblings"]], copy["short_clock"]


def test_both_sides_of_a_partition_are_shown_with_their_hints_even_during_an_upgrade():
    cluster = SmallCluster(size=5, level=FEATURE_LEVEL_MIN)
    (a, b, c), (fallback, outsider) = cluster.preference_list(b"k")
    context = cluster.put(a, b"k", b"milk", w=3).context
    cluster.isolate(c)
    cluster.put(a, b"k", b"eggs", context, w=3)
    cluster.put(c, b"k", b"tea", context, w=1)
    cluster.world.run(2_000)
    before = cluster.bodies(b"k"), cluster.hints()

    near = where(cluster, outsider)
    assert [one["state"] for one in near["replicas"]] == ["holds", "holds", "no answer"]
    assert [(one["node"], one["for"]) for one in near["hints"]] == [(f"n{fallback}", f"n{c}")]
    assert written(near["hints"][0]) == written(near["replicas"][1]) == ([f"eggs@n{a}:2"], f"{{n{a}:2}}")
    far = where(cluster, c)
    assert "agree" not in far["summary"], "one answer shows no agreement"

    both = join_sides(typed(WhereDocument, near), [typed(WhereDocument, far)]).document
    assert both["sides"][1] == [f"n{c}"]
    assert [one["lacks"] for one in both["replicas"]] == [[f"n{c}:1"], [f"n{c}:1"], [f"n{a}:2"]]
    assert sorted(one["for"] for one in both["hints"] if one["node"] == f"n{c}") == sorted([f"n{a}", f"n{b}"])
    assert (cluster.bodies(b"k"), cluster.hints()) == before, "looking repairs nothing"

    cluster.heal()
    cluster.run_until(lambda: not cluster.hints())
    healed = where(cluster, outsider)
    assert healed["hints"] == [] and all(one["lacks"] == [] for one in healed["replicas"])
    assert sorted(one["writer"] for one in healed["replicas"][2]["siblings"]) == sorted([f"n{a}", f"n{c}"])


@pytest.mark.parametrize(
    ("value", "preview"),
    [
        (b"a" + "é".encode() * 50_000, "a" + "é" * (PREVIEW_BYTES_MAX // 2 - 1) + "…"),
        (b"\xff\x1b[2J\n", "\\xff\x1b[2J\n"),
    ],
    ids=["long", "binary"],
)
def test_a_value_is_cut_short_and_stays_text(value, preview, capfd):
    cluster = SmallCluster()
    cluster.put(1, b"k", value, w=3)
    document = where(cluster, 1)
    assert {one["siblings"][0]["preview"] for one in document["replicas"]} == {preview}
    print_replicas(typed(WhereDocument, document), wide=True)
    assert "\x1b" not in capfd.readouterr().out


def test_an_expired_value_is_not_shown():
    cluster = SmallCluster()
    cluster.put(1, b"k", b"secret", w=3, ttl_ms=1_000)
    cluster.world.run(1_500)
    assert "secret" not in str(where(cluster, 1))


def test_two_actors_of_one_node_get_different_short_names():
    siblings = [{"dot": "n1@10:66"}, {"dot": "n1@f:1"}]
    copy = {"node": "n2", "state": "holds", "digest": "0", "clock": {"n1@10": 66, "n1@f": 1}, "siblings": siblings}
    (found,) = compare_copies(typed(WhereDocument, {"replicas": [copy]})).document["replicas"]
    assert ([one["short_dot"] for one in found["siblings"]], found["short_clock"]) == (
        ["n1':2", "n1:1"],
        "{n1:1 n1':2}",
    )
