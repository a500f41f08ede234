"""Which buckets `quorate as-redis` converts."""

import pytest

from quorate.base.errors import CallerError
from quorate.cli.data.as_redis import inherited_settings, plan_conversion
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.interface.previews.stored_keys import BucketSize

OWN_SETTINGS = {
    "alone": {"when_alone": "accept"},
    "fast": {"r": "1"},
    "five": {"n": "5", "r": "2"},
    "last": {"conflicts": "lww"},
    "locks": {"conflicts": "none"},
    "loose": {"strict": "false"},
    "merged": {"conflicts": "siblings"},
    "sessions": {"ttl": "60"},
    "small": {"n": "1"},
    "wide": {"placement": "spread"},
}
SIZES = {name: BucketSize(1, 10) for name in ("carts", "default", "fast", "locks", "sessions", "wide")}
RESET = dict.fromkeys(("r", "w", "strict", "when_alone"), "default")


def plan_for(table: BucketTable, keep: list[str]):
    settings = {name.decode(): own for name, own in table.buckets.items()}
    return plan_conversion(table.properties(DEFAULTS), settings, SIZES, False, keep)


@pytest.mark.parametrize(
    "defaults",
    [{}, {"conflicts": "lww", "r": "1"}, {"w": "each"}, {"when_alone": "accept"}, {"strict": "true"}],
    ids=str,
)
def test_the_plan_names_the_buckets_that_change_and_the_kept_ones_stay_as_they_are(defaults) -> None:
    before = BucketTable().changed(DEFAULTS, defaults)
    for name, changes in OWN_SETTINGS.items():
        before = before.changed(name.encode(), changes)
    plan = plan_for(before, ["carts", "empty"])
    assert plan.kept == ["alone", "carts", "empty", "fast", "five", "last", "loose", "merged"]
    assert plan.converted == ["default", "sessions", "small", "wide"]
    assert (plan.moved, plan.moved_bytes) == (["default", "locks", "sessions", "small"], 30)

    after = before
    for name in map(str.encode, plan.kept):
        after = after.changed(name, inherited_settings(before.settings(name), before.properties(DEFAULTS)))
    after = after.changed(DEFAULTS, {"conflicts": "none"} | RESET)
    assert all(after.properties(name.encode()) == before.properties(name.encode()) for name in plan.kept)
    assert all(after.properties(name.encode()).uses_consensus for name in plan.converted)


def test_a_bucket_that_is_not_always_writable_cannot_be_kept() -> None:
    with pytest.raises(CallerError, match="locks"):
        plan_for(BucketTable().changed(b"locks", {"conflicts": "none"}), ["locks"])
