"""Context tokens round-trip, and invalid tokens are refused with advice."""

import string
import zlib
from binascii import b2a_base64

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from xxhash import xxh32_digest

from quorate.base.errors import CallerError
from quorate.base.limits import CONTEXT_ENTRIES_MAX, CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ranges import COUNT_MAX as COUNTER_MAX
from quorate.dynamo.versions.actor import ACTOR_MAX, make_actor
from quorate.dynamo.versions.hybrid_logical_clock import TIME_MAX
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context
from quorate.values.versions.context_tokens import decode_context, encode_context
from quorate.values.versions.old_numbers import renumbered_context
from tests.support.project.sampling import examples

URL_SAFE = set(string.ascii_letters + string.digits + "-_")
ACTOR_A = make_actor(1, 17 << 40)
ACTOR_B = make_actor(2, 17 << 40)

contexts = st.builds(
    Context,
    st.dictionaries(st.integers(1, ACTOR_MAX), st.integers(1, COUNTER_MAX), min_size=1, max_size=20),
    st.integers(0, TIME_MAX),
)


def forge_token(payload: bytes) -> str:
    """Return a token with a valid checksum, whatever its content."""
    return (
        b2a_base64(payload + xxh32_digest(payload), newline=False)
        .decode()
        .rstrip("=")
        .translate(str.maketrans("+/", "-_"))
    )


def forged_context(document: object) -> str:
    return forge_token(b"\x01" + msgspec.msgpack.encode(document))


@examples(30)
@given(contexts)
def test_a_context_round_trips_through_its_token(context: Context) -> None:
    token = encode_context(context)
    assert set(token) <= URL_SAFE
    assert decode_context(token) == context
    assert decode_context(token.encode()) == context


def test_the_context_of_an_absent_key_is_not_the_empty_token() -> None:
    """Some HTTP clients drop empty headers, and a put without a context replaces everything."""
    token = encode_context(Context({}, 0, 7))
    assert token and decode_context(token) == Context({}, 0, 7)


def test_the_empty_context_is_the_empty_token() -> None:
    assert encode_context(EMPTY_CONTEXT) == ""
    assert decode_context("") == EMPTY_CONTEXT
    assert decode_context(b"") == EMPTY_CONTEXT


def test_equal_contexts_have_equal_tokens() -> None:
    assert encode_context(Context({ACTOR_A: 1, ACTOR_B: 2}, 3)) == encode_context(Context({ACTOR_B: 2, ACTOR_A: 1}, 3))


def test_the_largest_context_fits_in_a_token() -> None:
    clock = {ACTOR_MAX - number: COUNTER_MAX for number in range(CONTEXT_ENTRIES_MAX)}
    context = Context(clock, TIME_MAX)
    token = encode_context(context)
    assert len(token) <= CONTEXT_TOKEN_BYTES_MAX
    assert decode_context(token) == context


def test_a_token_of_the_first_version_stays_readable() -> None:
    """Clients keep tokens, so all forms of version 1 must still decode: also one without operation ids, and one without
    a key hash."""
    context = Context({make_actor(1, 5): 2, make_actor(2, 70_000): 300}, 114_688_000_000_000_007, 0x1234_5678)
    assert encode_context(context) == "AZSCzwABAAAAAAAFAs8AAgAAAAERcM0BLM8Bl3Qg3AAAB84SNFZ4kLFC6Pg"
    assert decode_context("AZOCzwABAAAAAAAFAs8AAgAAAAERcM0BLM8Bl3Qg3AAAB84SNFZ4KZ0fnA") == context
    context = msgspec.structs.replace(context, key_hash=0)
    assert decode_context("AZKCzwABAAAAAAAFAs8AAgAAAAERcM0BLM8Bl3Qg3AAAB9xmZUE") == renumbered_context(context)


def test_every_truncation_of_a_token_is_detected() -> None:
    token = encode_context(Context({ACTOR_A: 3, ACTOR_B: 1}, 99 << 16))
    for length in range(1, len(token)):
        with pytest.raises(CallerError, match="malformed context"):
            decode_context(token[:length])


def test_every_changed_character_of_a_token_is_detected() -> None:
    context = Context({ACTOR_A: 3, ACTOR_B: 1}, 99 << 16)
    token = encode_context(context)
    harmless = 0
    for position in range(len(token)):
        for character in sorted(URL_SAFE - {token[position]}):
            changed = token[:position] + character + token[position + 1 :]
            try:
                assert decode_context(changed) == context
                harmless += 1
            except CallerError:
                pass
    unused_bits = len(token) * 6 % 8
    assert harmless == 2**unused_bits - 1, "only the bits that base64 leaves unused at the end"


@pytest.mark.parametrize(
    "token", ["=", "A===", "%%%%", "AB CD", "AB\nCD", "+/+/", "ä" * 8, b"\xff\xfe\xfd\xfc", "AAAAA"]
)
def test_a_token_that_is_not_base64url_is_refused(token: str | bytes) -> None:
    with pytest.raises(CallerError, match="not base64url"):
        decode_context(token)


@examples(40)
@given(st.text(max_size=60) | st.binary(max_size=60) | st.text(alphabet=sorted(URL_SAFE), min_size=1, max_size=60))
def test_a_garbage_token_is_refused_and_never_crashes(token: str | bytes) -> None:
    if token:
        with pytest.raises(CallerError, match="pass the unchanged context"):
            decode_context(token)


@examples(40)
@given(st.binary(max_size=60))
def test_a_random_token_with_a_correct_checksum_is_either_refused_or_decodes_to_a_valid_context(packed: bytes) -> None:
    try:
        context = decode_context(forge_token(b"\x01" + packed))
    except CallerError:
        return
    assert all(1 <= actor <= ACTOR_MAX and 1 <= counter <= COUNTER_MAX for actor, counter in context.clock.items())
    assert 0 <= context.time <= TIME_MAX


def test_the_size_of_a_token_is_checked_before_anything_else() -> None:
    with pytest.raises(CallerError, match=f"the limit is {CONTEXT_TOKEN_BYTES_MAX}"):
        decode_context("!" * (CONTEXT_TOKEN_BYTES_MAX + 1))


def test_a_token_of_another_version_is_refused_with_its_version() -> None:
    with pytest.raises(CallerError, match="version"):
        decode_context(forge_token(b"\x03" + msgspec.msgpack.encode([{ACTOR_A: 1}, 5])))


@pytest.mark.parametrize(
    ("document", "reason"),
    [
        ([{ACTOR_A: 0}, 5], "clock and a time"),
        ([{ACTOR_A: -1}, 5], "clock and a time"),
        ([{ACTOR_A: COUNTER_MAX + 1}, 5], "clock and a time"),
        ([{0: 1}, 5], "clock and a time"),
        ([{-1: 1}, 5], "clock and a time"),
        ([{ACTOR_A: 1}, -1], "clock and a time"),
        ([{ACTOR_A: 1}, TIME_MAX + 1], "clock and a time"),
        ([{}, 5], "0 actors"),
        ([dict.fromkeys(range(1, CONTEXT_ENTRIES_MAX + 2), 1), 5], "actors, but must have"),
        ([{"a": 1}, 5], "clock and a time"),
        ([{ACTOR_A: 1.5}, 5], "clock and a time"),
        ([[ACTOR_A, 1], 5], "clock and a time"),
        ({"clock": {ACTOR_A: 1}}, "clock and a time"),
        ([], "clock and a time"),
        (7, "clock and a time"),
    ],
)
def test_a_well_formed_token_with_impossible_content_is_refused(document: object, reason: str) -> None:
    with pytest.raises(CallerError, match=reason):
        decode_context(forged_context(document))


@pytest.mark.parametrize(
    "body",
    [b"no zlib", zlib.compress(msgspec.msgpack.encode([{ACTOR_A: 1}, 5, 0, [1] * 1_000_000]))],
    ids=["damaged", "huge"],
)
def test_a_compressed_token_is_refused_if_it_is_damaged_or_holds_more_than_a_plain_one(body):
    assert decode_context(forge_token(b"\x02" + zlib.compress(msgspec.msgpack.encode([{ACTOR_A: 1}, 5])))).time == 5
    with pytest.raises(CallerError, match="malformed context"):
        decode_context(forge_token(b"\x02" + body))
