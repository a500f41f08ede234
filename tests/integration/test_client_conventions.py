"""The Python clients with OpenTelemetry, gevent and eventlet, on a real node."""

import asyncio
import os
import subprocess
import sys

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS
from tests.support.protocols.client_flavours import connected_client

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("flavour", ["sync", "async"])
@pytest.mark.parametrize("with_keys", [False, True])
def test_trace_spans_never_contain_values_and_contain_keys_only_on_request(shared_node, flavour, with_keys):
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))

    async def main():
        options = {"tracing": provider, "trace_keys": with_keys, "timeout_ms": PATIENT_TIMEOUT_MS}
        async with connected_client(flavour, shared_node.address(1), **options) as db:
            with provider.get_tracer("application").start_as_current_span("checkout"):
                await db.bucket("b").put("ann\r\n", "private")
                await db.bucket("b").get_many(["ann\r\n", "bob"])
                await db.bucket("b").ttl("bob")
                await db.status()
                with pytest.raises(quorate.CallerError):
                    await db.bucket("b").put("bob", "private", w=7)

    asyncio.run(main())
    *spans, parent = exporter.get_finished_spans()
    assert [span.name for span in spans] == ["KV.PUT b", "KV.GET b", "PTTL b", "KV.STATUS", "KV.PUT b"]
    assert {span.parent.span_id for span in spans} == {parent.context.span_id}
    assert [span.status.is_ok for span in spans] == [True] * 4 + [False]
    assert (spans[1].attributes["db.operation.batch.size"], spans[4].attributes["error.type"]) == (2, "CallerError")
    servers = {f"{span.attributes['server.address']}:{span.attributes['server.port']}" for span in spans}
    assert servers == {shared_node.address(1)}
    assert [span.attributes.get("db.response.status_code") for span in spans] == [None] * 4 + ["ERR"]
    exported = "".join(span.to_json() for span in spans)
    assert "private" not in exported and ("bob" in exported) == with_keys
    assert spans[1].attributes.get("quorate.keys") == (("ann\r\n", "bob") if with_keys else None)


MONKEY_PATCH_BY_LIBRARY = {
    "gevent": "from gevent import monkey, spawn, Timeout; monkey.patch_all(); join = lambda task: task.get()",
    "eventlet": "from eventlet import monkey_patch, spawn, Timeout; monkey_patch(); join = lambda task: task.wait()",
}
CONNECT_CODE = f"import quorate; db = quorate.connect(timeout_ms={PATIENT_TIMEOUT_MS})"
FORK_CODE = "import os\nif os.fork(): os._exit(os.waitstatus_to_exitcode(os.wait()[1]))"
GREEN_THREADS_SCRIPT = """
import os, signal, sys, time
bucket = db.bucket("green")

def work(number):
    values = {f"{number}:{key}": number for key in "abc"}
    assert all(isinstance(outcome, str) for outcome in bucket.put_many(values).values())
    assert {key: got.value for key, got in bucket.get_many(values).items()} == values
    return bucket.update(f"{number}:a", lambda old: old + 1)

assert [join(task) for task in [spawn(work, number) for number in range(100)]] == [*range(1, 101)]

# The node stays stopped unless a waiting call lets other green threads run.
os.kill(int(sys.argv[1]), signal.SIGSTOP)
with Timeout(0.05, False):
    bucket.get_many(["0:a", "1:a"])
    raise AssertionError("a stopped node has answered")
waiting = spawn(bucket.get, "2:a")
began = time.monotonic()
for _ in range(50):
    time.sleep(0.01)
assert time.monotonic() - began < 10, "the client's housekeeping blocks the process"
os.kill(int(sys.argv[1]), signal.SIGCONT)
assert join(waiting).value == 3
assert [bucket.get(f"{number}:b").value for number in range(100)] == [*range(100)]
db.close()
"""


@pytest.mark.parametrize("library", MONKEY_PATCH_BY_LIBRARY)
@pytest.mark.parametrize("preloaded", [False, True])
def test_gevent_and_eventlet_threads_can_share_a_client(shared_node, library, preloaded):
    steps = (
        [CONNECT_CODE, FORK_CODE, MONKEY_PATCH_BY_LIBRARY[library]]
        if preloaded
        else [MONKEY_PATCH_BY_LIBRARY[library], CONNECT_CODE]
    )
    command = [sys.executable, "-c", "\n".join([*steps, GREEN_THREADS_SCRIPT]), str(shared_node.node(1).pid)]
    variables = {**os.environ, "QUORATE_NODE": f"localhost:{shared_node.port(1)}"}
    try:
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120, check=False)
    finally:
        shared_node.node(1).cont()
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr


def test_the_synchronous_client_loads_no_module_that_it_does_not_need(shared_node):
    program = (
        f"import sys, quorate; quorate.connect({shared_node.address(1)!r}, timeout_ms=10_000); print(*sys.modules)"
    )
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not {"asyncio", "ssl", "logging", "pydantic", "opentelemetry", "quorate.metadata.contents"} & {*loaded}


def test_trace_spans_of_streams_name_their_key(shared_node):
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    with quorate.connect(
        shared_node.address(1), tracing=provider, trace_keys=True, timeout_ms=PATIENT_TIMEOUT_MS
    ) as db:
        db.bucket("traced").configure(conflicts="none")
        exporter.clear()
        group = db.bucket("traced").stream("events").group("mailers")
        group.create()
        group.read("ann", timeout=0.01)
    assert {span.attributes["quorate.keys"] for span in exporter.get_finished_spans()} == {("events",)}


def test_the_client_imports_without_opentelemetry_and_needs_it_only_for_tracing():
    program = """
import importlib, pkgutil, sys
sys.modules["opentelemetry"] = None
import quorate.client
for module in pkgutil.walk_packages(quorate.client.__path__, "quorate.client."):
    importlib.import_module(module.name)
try:
    quorate.connect("127.0.0.1:1", tracing=True)
except quorate.CallerError as error:
    print(error)
"""
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "opentelemetry-api" in ran.stdout
