"""The client port survives arbitrary bytes."""

import re
from itertools import pairwise

from hypothesis import HealthCheck, given
from hypothesis import strategies as st

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.commands.refused import REASONS_BY_COMMAND
from quorate.api.resp.parser import ProtocolError, RequestParser
from quorate.data.glob import compile_glob, literal_prefix, matches
from tests.support.project.sampling import examples
from tests.support.protocols.resp_session import Session, command

words = st.sampled_from(
    [b"", b"0", b"-1", b"7", b"k", b"carts:k", b"{t}k", b"EX", b"CTX", b"MATCH", b"*", b"\r\n", b"3"]
)
arguments = st.lists(words | st.binary(max_size=300), max_size=5)
names = st.sampled_from([*ALL_COMMANDS, *REASONS_BY_COMMAND, b"NOSUCH"])
commands = st.builds(lambda name, rest: command(name, *rest), names, arguments)
fragments = st.sampled_from(
    [b"*", b"$", b"\r\n", b"*3\r\n", b"$5\r\n", b"$-1\r\n", b"*1000000000\r\n", b"9", b"PING\r\n"]
)
streams = st.lists(commands | fragments | st.binary(max_size=40), max_size=12).map(b"".join)

Outcome = tuple[list[list[bytes]], str]


def split_at(data: bytes, cuts: list[int]) -> list[bytes]:
    edges = [0, *sorted(at % (len(data) + 1) for at in cuts), len(data)]
    return [data[low:high] for low, high in pairwise(edges)]


def parse(pieces: list[bytes]) -> Outcome:
    parser = RequestParser(bytes_max=4096, arguments_max=20)
    found = []
    try:
        for piece in pieces:
            parser.feed(piece)
            while (parsed := parser.next()) is not None:
                found.append(parsed)
    except ProtocolError as error:
        return found, str(error)
    return found, ""


def reference_parse(data: bytes) -> Outcome:
    """The reference parser: no state, no time limits, and one regular expression for each token."""
    found: list[list[bytes]] = []
    while data:
        if data[:1] != b"*":
            line, newline, rest = data.partition(b"\n")
            if any(byte == 0x7F or (byte < 0x20 and byte not in b"\t\r") for byte in line):
                return found, "binary"
            if not newline:
                break
            if line.split():
                found.append(line.split())
            data = rest
            continue
        header = re.match(rb"\*(-?)([0-9]{1,13})\r\n", data[:16])
        if header is None:
            return found, "error" if b"\r\n" in data[:16] or len(data) >= 16 else ""
        count = 0 if header[1] else int(header[2])
        if count > 20:
            return found, "error"
        data = data[header.end() :]
        total, parsed = 0, []
        for _ in range(count):
            bulk = re.match(rb"\$([0-9]{1,13})\r\n", data[:16])
            if bulk is None:
                return found, "error" if b"\r\n" in data[:16] or len(data) >= 16 else ""
            size = int(bulk[1])
            total += size
            if total > 4096:
                return found, "error"
            body = data[bulk.end() : bulk.end() + size + 2]
            if len(body) < size + 2:
                return found, ""
            if body[size:] != b"\r\n":
                return found, "error"
            parsed.append(body[:size])
            data = data[bulk.end() + size + 2 :]
        if parsed:
            found.append(parsed)
    return found, ""


@examples(100)
@given(streams, st.lists(st.integers(0, 5000), max_size=8))
def test_the_parser_agrees_with_the_reference_parser_however_the_input_is_split(data: bytes, cuts: list[int]) -> None:
    whole = parse([data])
    assert parse(split_at(data, cuts)) == whole
    assert parse([data[at : at + 1] for at in range(len(data))]) == whole
    found, error = reference_parse(data)
    assert (whole[0], bool(whole[1])) == (found, bool(error))


@examples(75, suppress_health_check=[HealthCheck.too_slow])
@given(streams, st.lists(st.integers(0, 5000), max_size=4), st.booleans(), st.booleans())
def test_any_bytes_get_well_formed_replies(data: bytes, cuts: list[int], password: bool, resp3: bool) -> None:
    """The server raises no exception, sends one reply for each command, and still serves the next client."""
    session = Session(password="secret" if password else None, value_bytes_max=200)
    if resp3 and not password:
        session.call("HELLO", 3)
        session.transport.written.clear()
    for piece in split_at(data, cuts):
        if not session.transport.closed:
            session.receive(piece)
    replies = session.replies()
    parsed, error = parse([data])
    replies_for_each_channel = any(b"SUBSCRIBE" in words[0].upper() for words in parsed)
    if not session.transport.closed and not error and not replies_for_each_channel:
        assert len(replies) == len(parsed)
    other = Session(server=session.server)
    assert other.call("HELLO", 2, "AUTH", "default", "secret")
    assert other.call("PING") == b"PONG"


@examples(50)
@given(st.lists(commands, min_size=1, max_size=10), st.integers(0, 10_000), st.integers(0, 255))
def test_a_flipped_byte_in_a_request_does_not_harm_the_server(stream: list[bytes], at: int, byte: int) -> None:
    data = bytearray(b"".join(stream))
    data[at % len(data)] = byte
    session = Session()
    session.receive(bytes(data))
    session.replies()


GLOB_PARTS = {b"a": "a", b"b": "b", b"?": "ab*c", b"[ab]": "ab", b"[^a]": "b*c", b"[b-a]": "ab", b"\\*": "*"}
"""Each part of a pattern, with the characters that it matches."""


def reference_matches(parts: list[bytes], text: str) -> bool:
    """The reference matcher, which tries every way that a star could match."""
    if not parts:
        return not text
    if parts[0] == b"*":
        return any(reference_matches(parts[1:], text[at:]) for at in range(len(text) + 1))
    return bool(text) and text[0] in GLOB_PARTS[parts[0]] and reference_matches(parts[1:], text[1:])


@examples(75)
@given(st.lists(st.sampled_from([*GLOB_PARTS, b"*", b"*"]), max_size=6), st.text("ab*c", max_size=6))
def test_globs_match_like_the_reference_matchers(parts: list[bytes], text: str) -> None:
    pattern = b"".join(parts)
    found = matches(compile_glob(pattern), text.encode())
    assert found == reference_matches(parts, text)
    assert not found or text.encode().startswith(literal_prefix(pattern))


def test_globs_match_the_example_cases() -> None:
    for pattern, text, expected in [
        (b"user:*", b"user:1", True),
        (b"h?llo", b"hello", True),
        (b"h[ae]llo", b"hillo", False),
        (b"h[^e]llo", b"hello", False),
        (b"h[a-b]llo", b"hbllo", True),
        (b"h\\*llo", b"h*llo", True),
        (b"h\\*llo", b"hello", False),
        (b"*a*b*", b"xxaxxbxx", True),
        (b"*a*b", b"xxbxxa", False),
        (b"", b"", True),
    ]:
        assert matches(compile_glob(pattern), text) == expected, (pattern, text)
