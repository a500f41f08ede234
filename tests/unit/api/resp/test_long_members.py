"""Job queues store whole jobs as members, so members can be long."""

import pytest

from quorate.base.limits import ELEMENT_NAME_BYTES_MAX, SHORT_NAME_BYTES_MAX
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.values.collections import partial_records
from tests.support.scenarios.isolated_sessions import CONFLICTS_NONE, Clients


@pytest.mark.extended
@pytest.mark.parametrize("bucket", [CONFLICTS_NONE, BucketProperties()], ids=["none", "siblings"])
def test_many_long_members_do_not_create_a_huge_page(bucket, monkeypatch):
    monkeypatch.setattr(partial_records, "PAGE_BYTES_MAX", 20 * SHORT_NAME_BYTES_MAX)
    clients, jobs = (
        Clients(3, bucket),
        [b"%02d" % number + b"j" * SHORT_NAME_BYTES_MAX + b"long" * 2 for number in range(60)],
    )
    writer, reader = clients.client(1), clients.client(2)
    assert [writer.call("ZADD", "later", -number, job) for number, job in enumerate(jobs)] == [1] * len(jobs)
    assert reader.call("ZPOPMAX", "later") == [jobs[0], b"0"]
    assert reader.call("ZRANGE", "later", 0, -1) == jobs[:0:-1]
    cursor, first = writer.call("ZSCAN", "later", 0)
    assert first[::2] + reader.call("ZSCAN", "later", cursor)[1][:1] == jobs[1 : 2 + len(first) // 2]


@pytest.mark.parametrize("write", [("SADD", "k"), ("ZADD", "k", 1), ("ZINCRBY", "k", 1), ("HSET", "k")], ids=str)
def test_the_size_of_a_collection_member_is_limited(write):
    client = Clients().client()
    value = ("v",) if write[0] == "HSET" else ()
    assert "at most" in client.call(*write, b"m" * (ELEMENT_NAME_BYTES_MAX + 1), *value)
    assert int(client.call(*write, b"m" * ELEMENT_NAME_BYTES_MAX, *value)) == 1
