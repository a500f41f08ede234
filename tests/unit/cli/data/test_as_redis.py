"""Which buckets `quorate as-redis` converts."""

from quorate.cli.data.as_redis import plan_conversion
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.interface.previews.stored_keys import BucketSize

OWN_SETTINGS = {
    "alone": {"when_alone": "accept"},
    "fast": {"r": "1"},
    "last": {"conflicts": "lww"},
    "locks": {"conflicts": "none"},
    "sessions": {"ttl": "60"},
    "small": {"n": "1"},
}


def test_buckets_that_have_chosen_availability_are_kept_and_the_cluster_accepts_the_rest() -> None:
    table = BucketTable()
    for name, changes in OWN_SETTINGS.items():
        table = table.changed(name.encode(), changes)
    configured = {name: table.properties(name.encode()) for name in OWN_SETTINGS}
    sizes = {name: BucketSize(1, 10) for name in ("carts", "default", "fast", "sessions")}
    plan = plan_conversion(table.properties(DEFAULTS), configured, sizes, False, ["carts", "empty"])
    assert plan.kept == ["alone", "carts", "empty", "fast", "last"]
    assert (plan.converted, plan.bytes) == (["default", "sessions", "small"], 20)
    for name in plan.kept:
        table = table.changed(name.encode(), {"conflicts": table.properties(name.encode()).conflicts})
    table.changed(DEFAULTS, {"conflicts": "none"})
