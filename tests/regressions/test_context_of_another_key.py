"""The context of a different key was accepted.

A program that kept one context variable for all its keys made every record larger than the one before, since nothing
ever removes what a foreign context brings. A context now names its key, and is refused for any other.
"""

from __future__ import annotations

import msgspec
import pytest

from quorate.core.causality.context import decode_context, encode_context
from quorate.core.record import EMPTY_CONTEXT, Context
from quorate.core.store import Failure, GetResult, PutResult
from tests.unit.small_cluster import SmallCluster


def contexts_of(cluster: SmallCluster, bucket: bytes, key: bytes) -> list[Context]:
    """Those that a put, a get and a delete of the key give, as tokens carry them."""
    put = cluster.put(1, key, b"v", bucket=bucket)
    got = cluster.get(2, key, bucket=bucket)
    assert isinstance(put, PutResult) and isinstance(got, GetResult)
    deleted = cluster.put(3, key, context=got.context, bucket=bucket, delete=True)
    assert isinstance(deleted, PutResult)
    return [decode_context(encode_context(found.context)) for found in (put, got, deleted)]


@pytest.mark.parametrize(("bucket", "key"), [(b"b", b"other"), (b"another", b"k")])
def test_a_context_of_another_key_or_bucket_is_refused_wherever_it_came_from(bucket: bytes, key: bytes) -> None:
    cluster = SmallCluster(size=5)
    cluster.put(1, b"k", b"mine")
    for coordinator in cluster.nodes:
        for context in contexts_of(cluster, bucket, key):
            for delete in (False, True):
                refused = cluster.put(coordinator, b"k", b"" if delete else b"x", context, delete=delete)
                assert isinstance(refused, Failure) and refused.kind == "caller"
                assert "belongs to another key" in refused.message
    assert cluster.values(1, b"k", r=3) == [b"mine"]


def test_own_contexts_and_those_that_name_no_key_are_taken() -> None:
    cluster = SmallCluster()
    for context in contexts_of(cluster, b"b", b"k"):
        for same in (context, msgspec.structs.replace(context, key_hash=0), EMPTY_CONTEXT):
            assert isinstance(cluster.put(1, b"k", b"v", same), PutResult)
