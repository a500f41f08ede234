"""Says which requests still work at a node that reaches only some members, from each bucket's quorums.

It counts hosts instead of examining each partition, so "may" means that enough replicas of some key could be away.
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketProperties, majority
from quorate.interface.reports.documents import BucketQuorum, ClusterDocument, NetworkEffect

DEFAULT_BUCKETS: Final = "buckets with the defaults"
_NAMES_MAX: Final = 3

_Verdict = tuple[Literal["works", "stale", "fails"], str]
_WORKS: Final[_Verdict] = ("works", "Reads and writes work in {}.")
_STALE: Final[_Verdict] = ("stale", "Writes work in {}, but reads may miss recent writes.")
_ALONE: Final[_Verdict] = (
    "stale",
    "Writes work in {}, but have one copy. Reads may miss recent writes, and fail for keys that this host lacks.",
)
_READS_UNSURE: Final[_Verdict] = ("fails", "Writes work in {}, but reads may fail or miss recent writes.")
_READS_FAIL: Final[_Verdict] = ("fails", "Writes work in {}, but reads fail unless they ask for a smaller r.")
_WRITES_FAIL: Final[_Verdict] = (
    "fails",
    "Writes fail in {} unless they ask for a smaller w. Reads may be out of date.",
)
_BOTH_FAIL: Final[_Verdict] = ("fails", "Reads and writes fail in {}, unless they ask for a smaller r or w.")
_SOME_FAIL: Final[_Verdict] = ("fails", "Reads and writes may fail for some keys in {}.")
_NO_MAJORITY: Final[_Verdict] = ("fails", "Reads and writes fail in {}, because they need a majority.")


def group_quorums(buckets: Mapping[str, BucketProperties]) -> list[BucketQuorum]:
    """Group the buckets that tolerate the same faults. Those that are like `DEFAULT_BUCKETS` go unnamed."""
    names: dict[tuple[int, int, int, bool, bool, bool], list[str]] = {}
    for name, one in buckets.items():
        names.setdefault((one.n, one.r, one.w, one.strict, one.conflicts == "none", one.accepts_alone), []).append(name)
    return [BucketQuorum(_buckets_text(those), *quorum) for quorum, those in names.items()]


def _buckets_text(names: list[str]) -> str:
    if DEFAULT_BUCKETS in names:
        return DEFAULT_BUCKETS
    if len(names) == 1:
        return f"bucket {names[0]}"
    *first, last = names if len(names) <= _NAMES_MAX else [*names[:_NAMES_MAX], f"{len(names) - _NAMES_MAX} more"]
    return f"buckets {', '.join(first)} and {last}"


def effects_on(status: ClusterDocument, reached: list[str], quorums: list[BucketQuorum]) -> list[NetworkEffect]:
    """Describe the requests to the first of the nodes `reached`."""
    region = next((one.region for one in status.members if [one.name] == reached[:1]), "")
    deciding = next((one.region for one in status.regions or () if one.deciding), region)
    buckets: dict[_Verdict, list[str]] = {}
    for quorum in quorums:
        members = [one for one in status.members if one.region == (deciding if quorum.consensus else region)]
        away = [one for one in members if one.name not in reached]
        # Replicas are on different hosts where there are enough, so the workers of one host count once.
        count = _count_hosts if _count_hosts(members) >= quorum.n else len
        present = [one for one in members if one.name in reached]
        is_alone = quorum.accepts_alone and _count_hosts(present) == 1 < _count_hosts(members)
        verdict = _ALONE if is_alone else _judge(quorum, count(present), count(away))
        buckets.setdefault(verdict, []).append(quorum.buckets)
    return [
        NetworkEffect(kind, text.format("all buckets" if len(buckets) == 1 else " and in ".join(names)))
        for (kind, text), names in buckets.items()
    ]


def _count_hosts(members: Sequence[Member]) -> int:
    return len({one.host or one.name for one in members})


def _judge(quorum: BucketQuorum, hosts: int, failures: int) -> _Verdict:
    """`hosts` can take part in a request, and up to `failures` replicas of a key cannot."""
    n, r, w = quorum.n, quorum.r, quorum.w
    if quorum.consensus:
        return _NO_MAJORITY if hosts < majority(n) else _SOME_FAIL if failures > n - majority(n) else _WORKS
    if hosts < w:
        return _BOTH_FAIL if hosts < r else _WRITES_FAIL
    if quorum.strict and failures > n - max(r, w):
        return _SOME_FAIL
    if hosts < r:
        return _READS_FAIL
    if failures > n - r:
        return _READS_UNSURE
    return _STALE if failures >= w else _WORKS
