"""A request for a key has the same reply and effects, whether `direct` or aiohttp parses it."""

import asyncio
import logging
import random
import re

import pytest

from quorate.api.http.direct import parse_head
from quorate.base.failure import Failure
from quorate.base.limits import HTTP_PIECE_BYTES
from quorate.values.requests import PutRequest
from tests.support.protocols.http_session import KEY, Session, run
from tests.support.protocols.user_examples import SHOP_USER, basic_auth_header

LARGE_VALUE = bytes(range(256)) * (3 * HTTP_PIECE_BYTES // 256) + b"end"
BUCKETS = ["carts"] * 4 + ["carts-strict"] * 4 + ["catalog", "other", "a%3Ab", "%zz"]
KEYS = ["alice"] * 8 + ["count", "count", "large", "a%2Fb%00", "{t}:x+y", "%", "h/cells/f", "h/cells/g", "h", "a/b"]
QUERIES = ["r=1", "r=99", "w=2&strict=true", "ttl=60", "return=value", "timeout_ms=500", "type=set", "nope=1", ""]
BODIES = [b"milk", b"milk", b"1", b"-0.5", b"", b"\x00\xff\r\n\r\n", b"x" * 3_000, b"x" * 9_000]
HEADERS = [
    ("Accept", "multipart/mixed"),
    ("Connection", "Keep-Alive"),
    ("Content-Range", "bytes 0-3/9"),
    ("Content-Type", "text/plain; charset=utf-8"),
    ("content-type", "application/json"),
    ("If-Match", "*"),
    ("If-Match", "{tag}"),
    ("If-None-Match", "*"),
    ("If-None-Match", "{tag}"),
    ("If-Unmodified-Since", "Mon, 01 Jan 1990 00:00:00 GMT"),
    ("Origin", "http://localhost"),
    ("Origin", "http://example.org"),
    ("Quorate-Context", "{context}"),
    ("quorate-context", "{context}"),
    ("Quorate-Context", "nonsense"),
    ("Quorate-Operation", "order-17"),
    ("Range", "bytes=1-2"),
    ("Range", "bytes=99999999-"),
    ("X-Request-Id", "trace-1"),
]
LOGINS = [basic_auth_header("shop")] * 5 + ["Bearer sesame"] * 10 + [basic_auth_header("nobody"), "Basic ?", ""]
FAILURES = [
    Failure("unavailable", "too few replicas", ["n2"]),
    Failure("unknown", "no answer"),
    Failure("overloaded", "busy", [], 100),
]


def generate_request(rng, has_password, latest):
    """Return a random request. `latest` has the most recent entity tag and context."""
    method = rng.choice(["GET"] * 4 + ["PUT"] * 4 + ["POST", "DELETE"])
    target = f"/v1/buckets/{rng.choice(BUCKETS)}/keys/{rng.choice(KEYS)}"
    if rng.random() < 0.25:
        target += f"?{rng.choice(QUERIES)}"
    headers = [("Host", rng.choice(["localhost"] * 20 + ["127.0.0.1:80", "example.org"]))]
    headers += {name.lower(): (name, value) for name, value in rng.sample(HEADERS, rng.choice([0, 1, 1, 2]))}.values()
    if has_password and (login := rng.choice(LOGINS)):
        headers.append(("Authorization", login))
    body = rng.choice(BODIES) if method in ("PUT", "POST") or rng.random() < 0.1 else b""
    if body or rng.random() < 0.5:
        headers.append(("Content-Length", str(len(body))))
    fields = "".join(f"{name}: {value.format(**latest)}\r\n" for name, value in headers)
    return f"{method} {target} HTTP/1.1\r\n{fields}\r\n".encode() + body


async def read_reply(reader):
    line, *fields = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")[:-2]
    headers = dict(field.split(": ", 1) for field in fields)
    assert len(headers) == len(fields)
    return line, headers, await reader.readexactly(int(headers.get("Content-Length", 0)))


def without_ids(text):
    """Remove the request ids and the clients' ports, which differ between two servers."""
    return re.sub(r"\b[0-9a-f]{8}-[0-9a-f]+\b|(?<=127\.0\.0\.1:)\d+", "", text)


def prepare_server(http):
    http.server.logins.renew({"shop": SHOP_USER})
    http.server.command_log.slow_ms = 0.0
    http.server.command_log.trim_to(10_000)
    http.store.admin.set_bucket(b"carts-strict", {"conflicts": "none"}, lambda _: None)
    http.store.put(PutRequest(b"carts", b"large", LARGE_VALUE), lambda _: None)


async def connect(http, is_direct):
    """Open a connection. A HEAD request hands it over to aiohttp."""
    reader, writer = await http.raw(b"HEAD /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"\r\n\r\n")
    return await http.raw(b"") if is_direct else (reader, writer)


async def exchange(http, connection, request, rng, may_split):
    """Send `request`, and return its reply. The store may answer late, or fail."""
    reader, writer = connection
    http.store.mode = rng.choice(["at once", "held"])
    http.store.fail_next = [rng.choice(FAILURES)] if rng.random() < 0.05 else []
    cut = rng.randint(request.index(b"\r\n\r\n") + 4, len(request))
    cut = cut if rng.random() < 0.3 and may_split else len(request)
    writer.write(request[:cut])
    for _ in range(3):
        await asyncio.sleep(0)
    writer.write(request[cut:])
    reply = asyncio.ensure_future(read_reply(reader))

    def is_answered():
        http.scheduler.run()
        if http.store.held:
            http.store.release()
        return reply.done()

    await http.until(is_answered)
    return reply.result()


def record_run(seed, password, is_direct, caplog):
    """Send generated requests down one path. Returns each reply, and then all that the server has recorded."""
    found = []

    async def story(http: Session) -> None:
        prepare_server(http)
        http.server._id_prefix = "0" * 8  # A response record has its attempt's id.
        http.server.database.random = random.Random(seed).random  # A condition draws a token.
        rng, connection, latest = random.Random(seed), None, {"tag": '"x"', "context": "x"}
        for _ in range(150):
            request = generate_request(rng, password is not None, latest)
            assert parse_head(request) is not None
            connection = connection or await connect(http, is_direct)
            handled = http.server.requests_count  # aiohttp counts the requests that it handles.
            # aiohttp may refuse a request before its body has arrived, and then counts fewer bytes.
            line, headers, body = await exchange(http, connection, request, rng, may_split=is_direct)
            assert (http.server.requests_count == handled) == is_direct
            latest["tag"] = headers.get("ETag", latest["tag"])
            latest["context"] = headers.get("Quorate-Context") or latest["context"]
            headers["Date"] = "present" if headers["Date"] else ""
            if headers.get("Content-Type") == "application/problem+json":
                assert headers["Quorate-Request-Id"].encode() in body
                body = without_ids(body.decode())
            headers["Quorate-Request-Id"] = without_ids(headers["Quorate-Request-Id"])
            found.append((request[:200], line, headers, body))
            if "Connection" in headers:
                assert await connection[0].read() == b""
                connection = None
        server = http.server
        assert (server.held_bytes, server.queue.in_flight) == (0, 0)
        users = server.command_log.users.items()
        found.append({name: (one.commands, one.received_bytes, one.sent_bytes) for name, one in users})
        found.append([entry.arguments for entry in server.command_log.entries])
        found.extend([http.store.requests, http.store.counted, http.store.data.records])

    caplog.clear()
    with caplog.at_level(logging.INFO):
        run(story, password=password, value_bytes_max=8_000)
    return [*found, [without_ids(line) for line in caplog.messages]]


@pytest.mark.parametrize("password", [None, "sesame"])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.extended) for seed in (2, 3))])
def test_both_paths_give_the_same_replies_writes_counts_and_logs(seed, password, caplog):
    direct, usual = [record_run(seed, password, is_direct, caplog) for is_direct in (True, False)]
    for one, other in zip(direct, usual, strict=True):
        assert one == other
    assert {reply[1].split()[1] for reply in direct[:150]} >= {"200", "204", "400", "404"}


@pytest.mark.parametrize(
    ("usual", "unusual"),
    [
        ("GET", "HEAD"),
        ("1.1", "1.0"),
        (KEY, f"http://localhost{KEY}"),
        (KEY, "/v1/buckets/carts/changes"),
        ("alice", "alice#top"),
        ("alice", "é"),
        ("Host", "Ghost"),
        ("Accept", "X-Amz-Target"),
        ("Accept", "host"),
        ("Accept", "Transfer-Encoding"),
        ("Accept: */*", "Content-Length: +1"),
        ("Accept: */*", "Content-Length: 20000"),
        ("Accept: */*", "Connection: close"),
        ("*/*", ""),
        ("*/*", " */*"),
    ],
)
def test_an_unusual_request_goes_to_aiohttp(usual, unusual):
    request = f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\n\r\n"
    assert parse_head(request.encode()) is not None
    assert parse_head(request.replace(usual, unusual).encode()) is None


def test_a_large_value_waits_for_its_reader_and_then_the_next_request_runs():
    async def story(http: Session) -> None:
        value = LARGE_VALUE * 40
        http.store.put(PutRequest(b"carts", b"alice", value), lambda _: None)
        reader, writer = await http.raw(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        await http.until(lambda: http.server.held_bytes == len(value))
        writer.write(f"GET {KEY}2 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert next(iter(http.server.clients)).transport.get_write_buffer_size() <= 2 * HTTP_PIECE_BYTES
        assert (await read_reply(reader))[2] == value
        assert " 404 " in (await read_reply(reader))[0]
        assert http.server.held_bytes == 0

    run(story)


def test_a_stored_content_type_cannot_add_a_header():
    async def story(http: Session) -> None:
        http.store.put(PutRequest(b"carts", b"alice", b"milk", "text/plain\r\nSet-Cookie: a=b"), lambda _: None)
        reader, _ = await http.raw(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert await reader.read() == b""

    run(story)


def test_an_exception_in_the_store_gets_a_500_and_ends_the_turn():
    async def story(http: Session) -> None:
        http.store.get = lambda request, reply: 1 / 0
        reader, _ = await http.raw(f"GET {KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert (await reader.read()).startswith(b"HTTP/1.1 500 ")
        await http.until(lambda: http.scheduler.run() or not http.server.queue.in_flight)

    run(story)
