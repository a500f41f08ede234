"""Lists what programs can rely on in the release whose Python runs this file. It imports nothing from the tests.

    surface_probe.py declared                      Python names and signatures, commands and flags, settings, exit codes
    surface_probe.py served CLIENT_PORT HTTP_PORT  RESP and HTTP replies, OpenAPI, metrics
    surface_probe.py programs CLIENT_PORT BUCKET   what this release's client and command line get from these nodes

It prints a JSON object of facts. A fact's name is a path such as "python / quorate.Bucket / get / r / default".
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.metadata
import inspect
import json
import os
import pkgutil
import re
import shlex
import socket
import sys
import tempfile
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import click
import hiredis
import msgspec

Facts = Iterator[tuple[str, Any]]
PRESENT = "present"
EMPTY_SHAPE = "empty"
"""The shape of a null, or of an empty list or object, which reveals no type."""

MANY_ARGUMENTS = 5
"""The count that stands for an unlimited number of arguments."""
PROTOCOLS = re.compile(r"__(init|a?enter|a?exit|a?iter|await|len|bool|getitem|contains)__")
BUILT_BY_USERS = re.compile(r"Got|Sibling|.*(Error|Unknown|Unavailable|Overloaded|NotMet)")
"""Classes whose constructors programs call, in their own tests for example."""
CLIENT_MODULES = re.compile(r"quorate\.client\.a?synchronous(?!_calls)\w*")
"""Modules whose classes programs use: what `Bucket.map`, `Bucket.lock` and the like return."""
KEYED_BY_DATA = re.compile(r"n\d+|[\d.@:]+|n\d+\W.*|probe.*")
"""Matches the keys of JSON objects that are data, not field names: a node's name, a number or a bucket."""
VARYING_OBJECTS = ("counters", "comparisons")
"""JSON objects whose members depend on what has happened so far."""


def prefix_facts(name: str, facts: Facts) -> Facts:
    return ((f"{name} / {path}" if path else name, value) for path, value in facts)


def json_shape(value: Any) -> Facts:
    """The type of a JSON value and of everything in it."""
    if value is None or value in ([], {}):
        yield "", EMPTY_SHAPE
        return
    yield "", "number" if type(value) in (int, float) else type(value).__name__
    if isinstance(value, list):
        for item in value:
            yield from prefix_facts("*", json_shape(item))
    elif isinstance(value, dict):
        for key, item in value.items():
            if key not in VARYING_OBJECTS:
                yield from prefix_facts("*" if KEYED_BY_DATA.fullmatch(key) else key, json_shape(item))


# --- Facts that the package declares.


def declared() -> Facts:
    """Yield the facts that the package declares: its Python API, commands, settings and exit codes."""
    from quorate.cli import exit_codes
    from quorate.cli.main import cli
    from quorate.server.configuration import NodeConfiguration

    for module in map(importlib.import_module, ("quorate", "quorate.aio")):
        for name in module.__all__:
            yield from prefix_facts(f"python / {module.__name__}.{name}", python_object_facts(getattr(module, name)))
    yield from client_classes()
    ring = sys.modules["quorate.dynamo.ring.ring"]
    for kind in (ring.Ring, ring.Member):  # What `Client.ring` returns.
        yield from ((f"python / {kind.__name__} / {field}", PRESENT) for field in kind.__struct_fields__)
    yield from prefix_facts("command / quorate", cli_command_facts(cli))
    for field in msgspec.structs.fields(NodeConfiguration):
        yield f"setting / {field.name}", PRESENT
    yield "setting / required", [field.name for field in msgspec.structs.fields(NodeConfiguration) if field.required]
    yield from ((f"exit code / {name}", code) for name, code in vars(exit_codes).items() if type(code) is int)


def client_classes() -> Facts:
    """The classes that both clients return. The manual shows no import of them, so their modules may change.

    `declared` lists the methods of `Client` and `Bucket` under their exported names.
    """
    for module in pkgutil.iter_modules(importlib.import_module("quorate.client").__path__, "quorate.client."):
        if CLIENT_MODULES.fullmatch(module.name):
            for name, kind in inspect.getmembers(importlib.import_module(module.name), inspect.isclass):
                is_public = not name.startswith("_") and name not in ("Client", "Bucket")
                if is_public and CLIENT_MODULES.fullmatch(kind.__module__):
                    client = "quorate.aio" if ".asynchronous" in kind.__module__ else "quorate"
                    yield from prefix_facts(f"python / {client}.{name}", python_object_facts(kind))


def python_object_facts(thing: Any) -> Facts:
    yield "", PRESENT
    if inspect.isfunction(thing):
        yield from signature_facts(thing)
    elif inspect.isclass(thing):
        for base in thing.__mro__[1:]:
            if issubclass(base, BaseException):
                yield f"caught as {base.__name__}", PRESENT
        for name in dir(thing):
            wanted = BUILT_BY_USERS.fullmatch(thing.__name__) if name == "__init__" else PROTOCOLS.fullmatch(name)
            if wanted or not name.startswith("_"):
                yield from prefix_facts(name, python_object_facts(getattr(thing, name)))


def signature_facts(function: Callable[..., Any]) -> Facts:
    parameters = inspect.signature(function).parameters.values()
    named = [one for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    yield "coroutine", inspect.iscoroutinefunction(function)
    yield "required", [one.name for one in named if one.default is one.empty]
    for position, one in enumerate(parameters):
        if one not in named:
            yield f"takes {one.kind.description} arguments", PRESENT
            continue
        yield one.name, PRESENT
        if one.kind is not one.KEYWORD_ONLY:
            yield f"position {position}", one.name
        if one.default is not one.empty:
            yield f"{one.name} / default", re.sub(r" at 0x\w+", "", repr(one.default))


def cli_command_facts(found: click.Command) -> Facts:
    yield "", PRESENT
    options = [one for one in found.params if isinstance(one, click.Option)]
    arguments = [one for one in found.params if isinstance(one, click.Argument)]
    required = [f"argument {place}" for place, one in enumerate(arguments) if one.required]
    yield "required", required + [one.opts[0] for one in options if one.required]
    takes = MANY_ARGUMENTS if any(one.nargs < 0 for one in arguments) else len(arguments)
    yield from ((f"argument {place}", PRESENT) for place in range(takes))
    for option in options:
        for flag in option.opts + option.secondary_opts:
            yield flag, "flag" if option.is_flag else "takes a value"
            yield from ((f"{flag} / choice {choice}", PRESENT) for choice in getattr(option.type, "choices", ()))
            if option.envvar:
                yield f"{flag} / environment", option.envvar
            if type(option.default) in (int, float, str):
                yield f"{flag} / default", option.default
    if isinstance(found, click.Group):
        context = click.Context(found)
        for name in found.list_commands(context):
            yield from prefix_facts(name, cli_command_facts(found.get_command(context, name)))


# --- Facts that nodes serve.

RESP_VALUES = (
    *("PING", "ECHO hello", "SELECT 0", "CLUSTER KEYSLOT r:k"),
    *("SET r:k v", "GET r:k", "STRLEN r:k", "TYPE r:k", "EXISTS r:k", "MGET r:k", "TTL r:k", "EXPIRE r:k 900"),
    *("PERSIST r:k", "SET r:k w EX 900", "GETDEL r:k", "DEL r:k", "GET r:k", "MSET r:{t}a 1 r:{t}b 2"),
    *("SET plain v", "GET plain", "GET default:plain"),
    *("INCRBY r:n 2", "HSET r:h f 1", "HGETALL r:h", "SADD r:s m", "SMEMBERS r:s", "PFADD r:p m", "PFCOUNT r:p"),
    *("ZADD r:z 1.5 m", "ZRANGE r:z 0 -1 WITHSCORES"),
)
"""Commands whose replies are the same in every run."""
RESP_SHAPES = (
    *("KV.PUT r:c 1 TYPE text/plain TTL 900 W 3", "KV.GET r:c", "KV.GET r:c R 2 TIMEOUT 9000", "KV.GET r:absent"),
    *("KV.KEYS r", "KV.DEL r:c", "KV.CLUSTER", "KV.RING", "KV.WHERE r:{t}a", "KV.BUCKET probe ttl=900", "KV.BUCKETS"),
    *("KV.DEFAULTS", "KV.MEMBERS", "KV.HINTS", "KV.TRANSFERS", "CLUSTER SLOTS", "CLUSTER SHARDS", "HELLO 2"),
)
HTTP_CALLS = (
    *("GET /healthz", "GET /readyz", "PUT /v1/buckets/h/keys/k?w=3", "GET /v1/buckets/h/keys/k", "GET /v1/where/h/k"),
    *("GET /v1/buckets/h/keys", "DELETE /v1/buckets/h/keys/k", "GET /v1/buckets/h/keys/absent", "GET /v1/absent"),
    *("PUT /v1/buckets/h/keys/twice", "PUT /v1/buckets/h/keys/twice?w=3", "GET /v1/buckets/h/keys/twice"),
    *("GET /v1/buckets/h/keys/k?r=9", "GET /v1/buckets", "GET /v1/buckets/h", "GET /v1/cluster"),
    *(f"GET /v1/cluster/{part}" for part in ("members", "ring", "transfers", "hints")),
)


def served(client_port: str, http_port: str) -> Facts:
    """Yield the facts that a running node serves on its Redis and HTTP ports."""
    for line in RESP_VALUES + RESP_SHAPES:
        reply = send_resp_command(int(client_port), line)
        if not isinstance(reply, hiredis.ReplyError):  # An unknown command may become a known one.
            yield from prefix_facts(
                f"resp / {line}", resp_shape(reply) if line in RESP_SHAPES else iter([("", repr(reply))])
            )
    for name, *_ in send_resp_command(int(client_port), "COMMAND"):
        yield f"resp command / {name.decode().upper()}", PRESENT
    for name in re.findall(r"^(\w+):", send_resp_command(int(client_port), "INFO").decode(), re.MULTILINE):
        yield f"resp INFO / {name}", PRESENT
    for call in HTTP_CALLS:
        status, headers, body = send_http_request(int(http_port), call)
        yield f"http / {call}", status
        for header in headers:
            if header.startswith(("quorate", "etag", "last-modified")):
                yield f"http / {call} / header {header}", PRESENT
        if "json" in headers.get("content-type", ""):
            yield from prefix_facts(f"http / {call} / body", json_shape(json.loads(body)))
    yield from prefix_facts(
        "openapi", openapi_facts(json.loads(send_http_request(int(http_port), "GET /openapi.json")[2]))
    )
    yield from prefix_facts("metric", metric_facts(send_http_request(int(http_port), "GET /metrics")[2]))


def send_resp_command(port: int, line: str) -> Any:
    """The reply that a plain Redis Cluster client gets on a new connection."""
    reader = hiredis.Reader()
    with socket.create_connection(("127.0.0.1", port), timeout=30) as link:
        link.sendall(hiredis.pack_command(tuple(line.split())))
        while (reply := reader.gets()) is False:
            data = link.recv(65536)
            assert data, f"the node closed the connection after {line}"
            reader.feed(data)
    if isinstance(reply, hiredis.ReplyError) and str(reply).startswith("MOVED"):
        return send_resp_command(int(str(reply).rpartition(":")[2]), line)
    return reply


def resp_shape(reply: Any) -> Facts:
    """Yield the types in a RESP reply. Clients unpack arrays by position, so a mixed array lists each element's
    type."""

    def types(value: Any) -> str:
        if not isinstance(value, list):
            return type(value).__name__
        parts = [types(item) for item in value]
        return f"[{parts[0]} …]" if len(set(parts)) == 1 else f"[{' '.join(parts)}]"

    if isinstance(reply, bytes) and reply.startswith(b"{"):
        yield from json_shape(json.loads(reply))
    else:
        yield "", types(reply)


def send_http_request(port: int, call: str) -> tuple[int, dict[str, str], str]:
    method, path = call.split()
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, path, b"v" if method == "PUT" else None, {"Content-Type": "text/plain"})
        reply = connection.getresponse()
        return reply.status, {name.lower(): text for name, text in reply.getheaders()}, reply.read().decode()
    finally:
        connection.close()


def openapi_facts(document: dict[str, Any]) -> Facts:
    def resolved(part: dict[str, Any]) -> dict[str, Any]:
        if "$ref" not in part:
            return part
        target = document
        for step in part["$ref"].split("/")[1:]:
            target = target[step]
        return resolved(target)

    def fields(part: dict[str, Any], depth: int = 0) -> Facts:
        part = resolved(part)
        for name, inner in part.get("properties", {}).items() if depth < 6 else ():
            yield name, PRESENT
            yield from prefix_facts(name, fields(inner, depth + 1))
        alternatives = (*part.get("anyOf", ()), *part.get("oneOf", ()))
        for inner in (part.get("schema"), part.get("items"), *alternatives, *part.get("content", {}).values()):
            if inner:
                yield from fields(inner, depth)

    def operation(call: dict[str, Any]) -> Facts:
        parameters = [resolved(one) for one in call.get("parameters", ())]
        yield "", call.get("operationId")
        yield "required", [one["name"] for one in parameters if one.get("required")]
        yield from ((f"{one['in']} {one['name']}", PRESENT) for one in parameters)
        yield from prefix_facts("request", fields(call.get("requestBody", {})))
        for status, response in call["responses"].items():
            if status < "400":
                yield status, PRESENT
                yield from prefix_facts(status, fields(response))

    for path, calls in document["paths"].items():
        for method, call in calls.items():
            yield from prefix_facts(f"{method.upper()} {path}", operation(call))


def metric_facts(page: str) -> Facts:
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", page, re.MULTILINE):
        samples = " ".join(re.findall(rf"^{name}(?:_bucket)?{{.*", page, re.MULTILINE))
        yield name, kind
        yield f"{name} / labels", PRESENT if samples else EMPTY_SHAPE
        yield from ((f"{name} / labels / {label}", PRESENT) for label in re.findall(r'(\w+)="', samples))


# --- Facts that programs receive.

NOT_OFFERED_ERRORS = re.compile(
    r"No such (command|option)|Got unexpected extra|Invalid value for '--workload'|--node.*,"
)
"""Errors of a release that lacks a command, a flag or a form of value."""
SHORT_BENCH_OPTIONS = "--seconds 0.1 --warm-up 0 --keys 8 --concurrency 2 --timeout-ms 20000"
OPERATIONS_BY_WORKLOAD = {"mixed": ("put", "get"), "a,e,f": ("read", "update", "read_modify_write")}
"""The kinds of operation that `quorate bench` reports for each workload."""
COMMAND_LINES = (
    *("put B k v --ttl 900", "get B k", "get B k --node NODE,NODE --timeout-ms 20000", "get B absent", "get"),
    *("put B twice 1", "put B twice 2", "get B twice", "put B k v --w 9", "put B k v --context wrong"),
    *("keys B", "where B k", "export B out.jsonl", "delete B k", "delete B absent"),
    *("import B rows.jsonl --key id", "import B rows.csv --key id", "import B-copy out.jsonl --key key"),
    *("bucket set B ttl=900", "bucket set B unknown=1", "bucket show B", "bucket list", "user list"),
    *("status", "ring", "members", "transfers", "hints", "repair", "weight n1 2 --plan-only", "abort --yes"),
    f"bench --bucket B-bench --workload mixed --check {SHORT_BENCH_OPTIONS}",
    f"bench run --bucket B-ycsb --workload a,e,f --windows 0.1 --output run.json {SHORT_BENCH_OPTIONS}",
    "bench compare run.json run.json",
)
CLIENT_CALLS = (
    "bool(client := connect(node, password, timeout_ms=20000))",
    "bool(bucket := client.bucket(name))",
    "type(context := bucket.put('k', {'a': 1}))",
    "bucket.get('k').value, bucket.get('k', r=3).siblings[0].content_type",
    "[(bucket.put(key, key), bucket.get(key).value)[1] for key in 'abcdefgh']",  # These keys reach every node.
    "len(bucket.get('absent')), bucket.get('absent').value",
    "[bucket.put('k', 1, context), bucket.put('k', 2, context), len(bucket.get('k'))][2]",
    "bucket.get('k').value",
    "bucket.update('k', lambda value: value + 1, merge=max)",
    "bucket.update('k', lambda value: value + 1, attempts=5)",
    "[bucket.put('twice', 1), bucket.put('twice', 2), len(bucket.get('twice'))][2]",
    "type(bucket.delete('twice', w=3)), sorted(bucket.keys('k')), bucket.keys_page('k')[0]",
    "bucket.set(ttl=900)['ttl'], bucket.properties()['ttl']",
    "bucket.configure(ttl=800)['ttl']",
    "bucket.set('members').add('m'), bucket.counter('n').increment(2)",
    "bucket.put('k', 1, w=9)",
    "bucket.put('k', object())",
    "bucket.put('k', 1, 'wrong')",
    "len(client.ring().members), len(client.status()['members']), name in client.buckets()",
    "type(client.where(name, 'k'))",
    "client.close()",
)


def programs(client_port: str, bucket: str) -> Facts:
    """Yield the facts that programs receive from the command line and the Python clients."""
    node = f"127.0.0.1:{client_port}"
    os.environ["QUORATE_NODE"] = node
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        Path("rows.jsonl").write_text('{"id": "a"}\n{"other": 1}\n')
        Path("rows.csv").write_text("id,size\nb,1\n")
        for line in COMMAND_LINES:
            words = shlex.split(line.replace("B", f"{bucket}-cli").replace("NODE", node))
            yield from prefix_facts(f"run / quorate {line}", until_complete([*words, "--json"]))
        if Path("run.json").exists():
            yield from prefix_facts("run / result file", json_shape(json.loads(Path("run.json").read_text())))
    yield from prefix_facts("call", python_call_facts(node, f"{bucket}-sync", asynchronous=False))
    yield from prefix_facts("await", python_call_facts(node, f"{bucket}-async", asynchronous=True))


def until_complete(arguments: list[str]) -> Facts:
    """Yield the facts of a command. A short benchmark is repeated until it has run every kind of operation."""
    kinds = [kind for word in arguments for kind in OPERATIONS_BY_WORKLOAD.get(word, ())]
    for _ in range(10):
        facts = list(command_line(arguments))
        if not facts or all(any(name.endswith(f"operations / {kind}") for name, _ in facts) for kind in kinds):
            break
    yield from facts


def command_line(arguments: list[str]) -> Facts:
    """Yield the exit code and the JSON shape of a command. It runs in a fork, which is faster than starting Python."""
    main = importlib.metadata.entry_points(group="console_scripts")["quorate"].load()
    if (child := os.fork()) == 0:
        for number, name in ((1, "stdout"), (2, "stderr")):
            os.dup2(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), number)
        try:
            main(arguments)
        except SystemExit as end:
            sys.stdout.flush()
            os._exit(int(end.code or 0))
        finally:
            os._exit(99)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    output, errors = Path("stdout").read_text(), Path("stderr").read_text()
    if NOT_OFFERED_ERRORS.search(errors):
        return
    yield "", "crashes" if code == 99 else f"exit {code}"
    for text in [output] if output.startswith("{\n") else [*output.splitlines(), *errors.splitlines()]:
        if text.startswith(("{", "[")):
            yield from prefix_facts("json", json_shape(json.loads(text)))


class BlockingProxy:
    """Lets the calls that are written for the synchronous client run on the asynchronous one."""

    def __init__(self, target: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._target, self._loop = target, loop

    def __getattr__(self, name: str) -> BlockingProxy:
        return BlockingProxy(getattr(self._target, name), self._loop)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        result = self._loop.run_until_complete(self._completed(*arguments, **options))
        has_calls = type(result).__module__.startswith("quorate.client.asynchronous")
        return BlockingProxy(result, self._loop) if has_calls else result

    async def _completed(self, *arguments: Any, **options: Any) -> Any:
        result = self._target(*arguments, **options)
        if inspect.isasyncgen(result):
            return [item async for item in result]
        return await result if inspect.isawaitable(result) else result


def python_call_facts(node: str, bucket: str, asynchronous: bool) -> Facts:
    import quorate
    import quorate.aio

    connect = BlockingProxy(quorate.aio.connect, asyncio.new_event_loop()) if asynchronous else quorate.connect
    names = {"connect": connect, "node": node, "password": os.environ.get("QUORATE_PASSWORD"), "name": bucket}
    for code in CLIENT_CALLS:
        try:
            yield code, repr(eval(code, names))
        except quorate.QuorateError as error:
            yield code, f"raises {type(error).__name__}"
        except AttributeError, TypeError:
            continue  # This release lacks the method or the argument.


def main(task: str, *arguments: str) -> None:
    facts: dict[str, Any] = {}
    for name, value in {"declared": declared, "served": served, "programs": programs}[task](*arguments):
        if value != EMPTY_SHAPE or name not in facts:
            facts[name] = value
    print(json.dumps(facts))


if __name__ == "__main__":
    main(*sys.argv[1:])
