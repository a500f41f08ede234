"""Real hosts die for good, and the cluster replaces them without a command."""

import asyncio
import json
import shutil
import time
from contextlib import ExitStack, closing, suppress

import pytest
import redis

from quorate_testing.trials.run import DEAD_HOSTS, Options, run_trial
from tests.support.processes.cluster import free_base_port
from tests.support.processes.hosts import ServiceHost, running_hosts
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]


def test_a_spare_replaces_a_host_that_then_returns_and_becomes_the_next_spare(tmp_path):
    ports = [free_base_port() for _ in range(4)]
    peers = [f"127.0.0.1:{port + 201}" for port in ports[:3]]
    with ExitStack() as stack:

        def start(number, **settings):
            host = stack.enter_context(closing(ServiceHost(tmp_path, f"h{number}", ports[number - 1], **settings)))
            host.process.start()
            return host

        def ready_spares():
            return [
                one["name"] for one in json.loads(h1.cli("auto-replace", "--json"))["spares"] if one["state"] == "ready"
            ]

        h1, h2, h3 = (start(number, workers=2, peers=peers, partitions=64, conflicts="none") for number in (1, 2, 3))
        for host in (h1, h2, h3):
            host.wait_ready()
        h4 = start(4, workers=2, join=peers, spare=True, sentinel_name="other")
        eventually("the unfit spare is listed", lambda: "h4 (other sentinel_name)" in h1.cli("auto-replace"))
        plan = json.loads(h1.cli("replace", "h3", "--by", "h4", "--plan-only", "--json"))
        assert any("sentinel_name" in warning for warning in plan["warnings"])
        h4.process.terminate()
        h4 = start(4, workers=2, join=peers, spare=True)
        with h1.redis() as client:
            client.pipeline().set("a", "old").set("b", "old").execute()
        eventually("the spare is listed", lambda: ready_spares() == ["h4"])
        assert "which need no join: h4" in h1.cli("members")
        eventually("its health check says so", lambda: "as a spare" in h4.get("/readyz")[1])
        h4.process.terminate()
        h4.process.start()
        assert "auto-replace: off; spares: h4" in h1.cli("status")

        h3.process.terminate()
        h1.cli("auto-replace", "8s")
        h4.wait_ready()
        eventually("h3 is gone", lambda: "h3.1" not in h1.names("members"))
        assert 'action="quorate replace h3 --by h4 --stopped" result=ok' in h1.process.log() + h2.process.log()
        assert all(h4.metric("quorate_last_auto_replacement_seconds")[name] > 0 for name in ("h4.1", "h4.2"))
        h1.cli("auto-replace", "off")
        with h4.redis() as client:
            client.delete("a")

        h3.process.start()
        assert h3.process.wait_until_gone() == 0, "a service would be restarted"
        assert "--spare" in h3.process.log()
        assert h3.process.log().count(" workers)") == 1, "only its first start may announce a ready host"
        shutil.rmtree(h3.data)
        start(3, workers=1, join=peers[:2], spare=True)
        eventually("h3 is a spare", lambda: ready_spares() == ["h3"])
        h4.process.terminate()
        h4.process.start()
        h4.wait_ready()
        with h4.redis() as client:
            assert client.mget("a", "b") == [None, b"old"]


def begin_plan(client, **change):
    """False if the ring changed after the preview, as it does just after a host has stopped."""
    plan = json.loads(client.execute_command("KV.PLAN", json.dumps(change)))
    try:
        client.execute_command("KV.COMMIT", plan["id"], json.dumps(change))
    except redis.ResponseError as error:
        if "code=preview-outdated" not in str(error):
            raise
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_a_spare_whose_plan_was_aborted_waits_again(tmp_path, workers):
    with running_hosts(tmp_path, [1, 1, 1]) as (first, _, last):
        join = [f"127.0.0.1:{first.port + 201}"]
        with closing(ServiceHost(tmp_path, "spare", free_base_port(), workers=workers, join=join, spare=True)) as spare:
            spare.process.start()
            eventually("the spare waits", lambda: "spare (ready)" in first.cli("auto-replace"))
            last.process.terminate()  # The plan waits for this host, and so cannot end before the abort.
            with first.redis() as client:
                eventually("the plan begins", lambda: begin_plan(client, kind="join", node="spare"))
                eventually("all workers have joined", lambda: len(list(spare.data.rglob("store"))) == workers)
                client.execute_command("KV.ABORT")
            eventually("its directory is emptied", (spare.data / "emptied").exists)
            eventually("the spare waits again", lambda: "spare (ready)" in first.cli("auto-replace"))
            assert spare.process.running


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_a_removed_host_serves_no_old_value_from_its_first_reply_on(tmp_path, workers):
    kinds = ("siblings", "lww", "none")
    keys = [f"{kind}:{number}" for kind in kinds for number in range(8)]
    reads = [("KV.GET", key, *options) for key in keys for options in ((), ("R", 1), ("LOCAL",))]
    with running_hosts(tmp_path, [workers] * 4) as hosts, ExitStack() as stack:
        # The first address gets the lowest numbers, and so expects the others to dial it.
        removed, other, *_ = sorted(hosts, key=lambda host: host.port)
        writer = stack.enter_context(other.redis())
        for kind in kinds:
            other.cli("bucket", "set", kind, f"conflicts={kind}")
        for key in keys:
            writer.set(key, "outdated")
        removed.process.terminate()
        other.cli("auto-replace", "2s")
        eventually("the host is gone", lambda: len(other.names("members")) == 3 * workers)
        for key in keys:
            writer.set(key, "current")

        removed.process.start()
        answered = set()
        while removed.process.running:
            with suppress(redis.ConnectionError), removed.redis(worker=1) as reader:
                pipeline = reader.pipeline(transaction=False)
                for words in reads:
                    pipeline.execute_command(*words)
                for words, reply in zip(reads, pipeline.execute(raise_on_error=False), strict=True):
                    if not isinstance(reply, redis.ResponseError):
                        assert "current" in str(reply) and "outdated" not in str(reply), words
                        answered.add(words)
                time.sleep(0.3)
            time.sleep(0.01)
        assert answered == set(reads)


@pytest.mark.slow
@pytest.mark.needs("ip", "nft", "redis-server-7.4")
@pytest.mark.parametrize(("shape", "as_redis"), [((2, 2, 2), True), ((2, 1, 1, 1), False)])
def test_two_hosts_die_under_load_and_every_key_gets_three_copies_again(shape, as_redis):
    report = asyncio.run(run_trial(Options(DEAD_HOSTS, shape=shape, as_redis=as_redis)))
    if report.skipped:
        pytest.skip(report.skipped[0])
    assert report.violations == [], report.folder
    assert report.faults == {"dead host": 2}
    assert report.operations["keys with three equal copies"] > 20
