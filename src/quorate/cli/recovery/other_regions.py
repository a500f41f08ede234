"""Keeps `restore --written-between` from replacing a write that another region has not delivered yet.

In an always-writable bucket, a node checks only in its own region that a key is unchanged. So the restore writes in one
region. Meanwhile the others refuse the bucket's writes, and are asked for the last write of each key.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager

from quorate.base.errors import Unavailable
from quorate.base.plain_text import printable
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.member_routes import routed_members
from quorate.cli.recovery.write_hold import writes_held
from quorate.cli.selection.cluster_keys import fetch_times
from quorate.cli.selection.key_sets import in_batches
from quorate.interface.calls.buckets import ShowBucket
from quorate.interface.calls.reports import ShowRing
from quorate.metadata.placement.regions import format_region, regions_storing


class OtherRegions:
    """Chooses the region in which `bucket` is restored, and watches the others that write it."""

    def __init__(self, cluster: Cluster, link: Link, bucket: bytes) -> None:
        self._cluster = cluster
        self._bucket = bucket
        properties = link.call(ShowBucket(bucket))
        members = link.call(ShowRing()).members
        sizes = Counter(one.region for one in members)

        bits = sum(1 << place for place, name in enumerate(sizes) if name in properties.region_names)
        storing = regions_storing(sizes, list(sizes), properties.n, bits)
        near = [one.region for one in members if one.client_address in cluster.node.split(",")]
        storing.sort(key=lambda name: name not in near)
        self.names = [] if properties.conflicts == "none" else storing[1:]
        self.home = storing[0] if self.names else None
        """The region in which the restore must write, or None for any."""
        self._links: list[Link] = []

    def warnings(self) -> Iterator[str]:
        if self.names:
            regions = printable(", ".join(map(format_region, self.names)))
            yield f"bucket '{printable(self._bucket)}' will refuse writes in {regions} while its keys are changed"

    @contextmanager
    def writes_refused(self) -> Iterator[None]:
        """Raises `Unavailable` if a member of the other regions does not answer."""
        with ExitStack() as stack:
            if self.names:
                members = [one for one in routed_members(self._cluster) if one.region in self.names]
                try:
                    stack.enter_context(writes_held(members, self._cluster, self._bucket))
                except Unavailable as error:
                    raise Unavailable(
                        f"another region may have newer writes, so its nodes must answer: {error}"
                    ) from None
                routes = {one.region: self._cluster.at(one) for one in members}
                self._links = [stack.enter_context(one.link()) for one in routes.values()]
            yield

    def written_later(self, times: dict[bytes, int]) -> set[bytes]:
        """Return the keys that have a later write in another region. Call it within `writes_refused`."""
        found = (one for link in self._links for one in fetch_times(link, self._bucket, times))
        return {key for key, _, written in found if written > times[key]}


def guarded_batches(
    keys: Iterable[tuple[bytes, int]], others: OtherRegions | None, on_outcome: Callable[[bytes, str], None]
) -> Iterator[list[tuple[bytes, int | None]]]:
    """Batch keys and the times of their last writes for `CopyKeys` or `DeleteKeys`. A key with a later write in the
    `others` goes to `on_outcome` instead. Without `others`, the keys are changed whatever their times."""
    for batch in in_batches(keys):
        newer = others.written_later(dict(batch)) if others else set()
        for key in sorted(newer):
            on_outcome(key, "written_since")
        if unchanged := [(key, written if others else None) for key, written in batch if key not in newer]:
            yield unchanged
