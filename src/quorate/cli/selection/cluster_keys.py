"""Finds selected keys in a running cluster."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.connections.table_descriptions import fetch_table
from quorate.cli.output.jobs import local_job
from quorate.cli.selection.key_selection import BucketKeys, parse_selection
from quorate.cli.selection.key_sets import KEYS_PER_REQUEST, in_batches, temporary_key_set
from quorate.cli.selection.options import KeyOptions
from quorate.cli.selection.time_window import TimeWindow
from quorate.interface.calls.restores import ListTimes, ReadTimes


class ListedKey(NamedTuple):
    key: bytes
    time: int
    """The HLC time of the last write."""
    own_expiry_ms: int


def fetch_times(link: Link, bucket: bytes, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bool, int]]:
    """Yield each key, whether it exists, and the HLC time of its last write."""
    for batch in in_batches(keys):
        times = link.call(ReadTimes(bucket, batch))
        for key, (exists, written) in zip(batch, times, strict=True):
            yield key, bool(exists), written


def list_by_prefixes(link: Link, keys: BucketKeys) -> Iterator[ListedKey]:
    """Yield the selected keys that exist, except those that only `exact_keys` names."""
    with local_job("listed", "records") as show:
        listed = (one for prefix in keys.prefixes() for one in _list_prefix(link, keys.bucket, prefix))
        for count, one in enumerate(listed):
            if keys.matches(one.key):
                yield one
            if count % KEYS_PER_REQUEST == 0:
                show(count, None)


def _list_prefix(link: Link, bucket: bytes, prefix: bytes) -> Iterator[ListedKey]:
    cursor = b""
    while True:
        cursor, rows = link.call(ListTimes(bucket, cursor, prefix))
        yield from map(ListedKey._make, rows)
        if not cursor:
            return


def find_keys(link: Link, keys: BucketKeys, window: TimeWindow | None) -> Iterator[tuple[bytes, int]]:
    """Yield the selected keys that exist and were last written in `window`, with that time. One may appear twice."""
    for key, exists, written in fetch_times(link, keys.bucket, keys.exact_keys()):
        if exists and (window is None or window.includes(written)):
            yield key, written
    for key, written, _ in list_by_prefixes(link, keys):
        if window is None or window.includes(written):
            yield key, written


def keys_with_prefix(cluster: Cluster, link: Link, bucket: str, prefix: str) -> Iterator[bytes]:
    """Yield the keys that --prefix selects."""
    with parse_selection([bucket], KeyOptions(prefix, (), None, None), ClusterClock(cluster)) as selection:
        name = selection.patterns[0]
        keys = selection.in_bucket(name, fetch_table(cluster, name))
        listed = (one.key for start in keys.prefixes() for one in _list_prefix(link, name, start))
        yield from filter(keys.matches, listed)


@contextmanager
def key_filter(cluster: Cluster, bucket: str, wanted: KeyOptions) -> Iterator[Callable[[bytes], bool]]:
    """Yield a function that is true for the selected keys of `bucket`, or for all if there is no selection."""
    if not wanted.are_given:
        yield lambda key: True
        return
    with parse_selection([bucket], wanted, ClusterClock(cluster)) as selection, temporary_key_set() as written:
        name = selection.patterns[0]
        keys = selection.in_bucket(name, fetch_table(cluster, name))
        if selection.window is not None:
            with cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
                written.add((name, key) for key, _ in find_keys(link, keys, selection.window))
        yield keys.matches if selection.window is None else partial(written.has, name)
