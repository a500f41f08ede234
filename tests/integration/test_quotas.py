"""Limits on size, through the command line, HTTP and the Python client."""

import time

import pytest

import quorate
from tests.support.processes.http_requests import send_http_request

pytestmark = pytest.mark.slow


def test_every_interface_reports_a_full_bucket_and_limits_survive_a_restore(make_cluster, tmp_path):
    cluster = make_cluster(1)
    assert b"max_size=20KB" in cluster.output("bucket", "set", "logs", "max_size=20kb")
    cluster.output("maxmemory", "1gb", "--policy", "volatile-ttl")
    ends_s = time.monotonic() + 30
    while (reply := send_http_request(cluster, 1, "PUT", "/v1/buckets/logs/keys/k", b"x" * 30_000)).status < 400:
        assert time.monotonic() < ends_s
        time.sleep(0.2)
    assert reply.status == 507
    with quorate.connect(cluster.address()) as client, pytest.raises(quorate.BucketFull, match="logs"):
        client.bucket("logs").put("other", b"v")

    rows = tmp_path / "rows.jsonl"
    rows.write_text('{"id": "a"}\n')
    importing = ("import", "logs", str(rows), "--key", "id")
    refused = cluster.cli(*importing)
    assert refused.returncode
    assert refused.stderr.startswith(b"warning")
    assert not list(tmp_path.glob("*rejects*"))
    body = b'{"max_size": "1GB", "when_full": "evict"}'
    assert send_http_request(cluster, 1, "PUT", "/v1/buckets/logs", body, Content_Type="application/json").status == 200
    assert cluster.document(*importing)["imported"] == 1

    cluster.output("backup", str(tmp_path / "backups"))
    restored = make_cluster(1)
    restored.output("restore", str(tmp_path / "backups"))
    assert restored.document("maxmemory") == {"maxmemory": 1 << 30, "policy": "volatile-ttl"}
    assert restored.document("bucket", "show", "logs") == cluster.document("bucket", "show", "logs")
