"""`quorate as-redis`, and `quorate up --as-redis` for an existing folder."""

import pytest
from redis import Redis, ResponseError

import quorate
from quorate.base.reply_codes import ReplyCode, code_of
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, plan_on_free_ports, run_cli

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NEED_CONSENSUS = [
    ("LPUSH", "jobs", "job"),
    ("BRPOP", "jobs", 1),
    ("XADD", "events", "*", "f", "v"),
    ("EVAL", "return redis.call('EXISTS', KEYS[1], KEYS[2])", 2, "a", "b"),
]


def test_the_command_that_a_refusal_names_converts_the_cluster_and_keeps_its_data(make_cluster) -> None:
    cluster = make_cluster(patient=True)
    with Redis(port=cluster.port()) as redis, quorate.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        redis.set("kept", 1)
        db.bucket("notes").configure(conflicts="siblings")
        carts = db.bucket("carts")
        for item in ("milk", "tea"):
            carts.put("ann", item, context="")
        for command in NEED_CONSENSUS:
            with pytest.raises(ResponseError, match="`quorate as-redis`") as raised:
                redis.execute_command(*command)
            assert code_of(raised.value) is ReplyCode.NEEDS_CONSENSUS

        preview = cluster.document("as-redis", "--plan-only")
        assert preview["converted"] == ["carts", "default"] and preview["kept"] == ["notes"]
        assert cluster.cli("as-redis").returncode and b"--keep" in cluster.cli("as-redis", "--yes").stderr
        assert cluster.document("as-redis", "--plan-only") == preview

        cluster.output("as-redis", "--yes", "--keep", "carts")
        assert cluster.document("as-redis", node=2)["changes"] == []
        for command in NEED_CONSENSUS:
            redis.execute_command(*command)
        assert (redis.get("kept"), redis.info()["redis_mode"]) == (b"1", "standalone")
        assert len(carts.get("ann")) == 2 and "placement" not in carts.properties()


def test_up_converts_an_existing_folder_if_the_user_agrees_and_then_resumes_it(up, tmp_path) -> None:
    plan = plan_on_free_ports(tmp_path / "data", nodes=1, partitions=16, password="sesame")
    refused = run_cli("up", "--as-redis", "--data", str(plan.path))
    assert refused.returncode and b"--yes" in refused.stderr
    for size, options in enumerate([["--yes"], []], 1):
        with up(None, "--as-redis", *options) as running:
            [address] = running.wait_for("ready")["nodes"].values()
            with Redis.from_url(f"redis://:sesame@{address}") as redis:
                assert redis.lpush("jobs", "job") == size
