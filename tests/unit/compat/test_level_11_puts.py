"""At level 11, a forwarded put has the form that Quorate 0.12 defines. The lists here spell out that form."""

from __future__ import annotations

from typing import get_args

import pytest
from msgspec.msgpack import decode, encode

from quorate.base.errors import PeerError
from quorate.compat.level_11 import READERS, WRITERS
from quorate.node.messages import CODEC
from quorate.values import step_types as steps
from quorate.values.elements import changes
from quorate.values.elements.changes import Change
from quorate.values.intent_types import Intent
from quorate.values.requests import ForwardPut, PutRequest

INTENT = Intent(5, 1, (b"b", b"p"), {})
OLD_INTENT = [5, 1, [b"b", b"p"], {}, 0, 0, 0, b""]


def old_put(changes=(), step=None, w=0):
    plain = [b"b", b"k", b"", "", None, w, -1, 0, 0, False, False]
    return [*plain, False, list(changes), 0, 0, -1, None, step, False, None, False, 0]


def old_step(*fields, w=0):
    return old_put(step=[*fields, *[0, 0, 0, None, [], [], 0, b"", 0, False][len(fields) :]], w=w)


def read(old):
    (message,) = CODEC.decode(encode([[6, 1, 2, 3, old]]))
    return READERS[type(message)](message)


def check_both_directions(put, old):
    message = ForwardPut(1, 2, 3, put)
    assert decode(encode(WRITERS[ForwardPut](message))) == [6, 1, 2, 3, old]
    assert read(old) == message
    assert CODEC.decode(encode([message])) == [message]


STEPS = [
    (steps.Prepare(INTENT, 6), old_step(1, 5, 6, OLD_INTENT)),
    (steps.Guard(INTENT, 6), old_step(2, 5, 6, OLD_INTENT)),
    (steps.Validate(), old_step(2)),
    (steps.Commit(5, 6, ((b"b", b"o"),), (4,)), old_step(3, 5, 6, None, [[b"b", b"o"]], [4])),
    (steps.Check(5), old_step(4, 5)),
    (steps.Abort(5), old_step(5, 5)),
    (steps.Conclude(5), old_step(6, 5)),
    (steps.Apply(5), old_step(7, 5)),
    (steps.Apply(5, syncs_later=True), old_step(7, 5, 0, None, [], [], 1)),
    (steps.Discard(5), old_step(8, 5)),
    (steps.Forget((4,)), old_step(9, 0, 0, None, [], [4])),
    (steps.Reserve(2, 6, 50), old_step(10, 2, 6, None, [], [], 50)),
    (steps.Reserve(2, 6, 50, may_speculate=True), old_step(10, 2, 6, None, [], [], 50, w=1)),
    (steps.Release(6), old_step(11, 0, 6)),
    (steps.LockedWrite(6), old_step(12, 0, 6)),
    (
        steps.CommitAll(encode([PutRequest(b"b", b"k", step=steps.Validate())]), 6, 9),
        old_step(13, 0, 6, None, [], [], 0, encode([old_step(2)]), 9),
    ),
    (steps.RunBatch(b"x", may_wait=True), old_step(15, 0, 0, None, [], [], 0, b"x", 0, True)),
]


def test_every_step_is_translated():
    assert {type(step) for step, _ in STEPS} == set(get_args(steps.Step))
    for step, old in STEPS:
        check_both_directions(PutRequest(b"b", b"k", step=step), old)


@pytest.mark.parametrize(
    ("change", "old"),
    [
        (Change(changes.REMOVE, b"sm"), [1, b"sm", None, 0]),
        (Change(changes.POP, b"sm"), [1, b"sm", b"", 0]),
        (changes.ONLY_IF_ABSENT, [1, b"p", None, 1]),
        (Change(changes.REQUIRE_TYPE, b"s"), [1, b"s", None, 1]),
        (Change(changes.REQUIRE_UNCHANGED, b"hf", b"clock"), [1, b"hf", b"clock", 32]),
        (changes.only_if_continued(b"s", 7), [1, b"s", bytes(7) + b"\x07", 1]),
        (changes.patch(-1, b"v", 9)[0], [12, b"c" + b"\xff" * 8 + bytes(7) + b"\x09", b"v", 0]),
        (changes.string_with_type(b"v", "text/plain"), [5, b"ctext/plain", b"v", 0]),
        (changes.string_with_type(b"v", ""), [5, b"c", b"v", 0]),
        (Change(changes.EXCHANGE, b"", b"v"), [5, b"", b"v", 0]),
    ],
)
def test_guards_pops_and_patches_are_translated(change, old):
    check_both_directions(PutRequest(b"b", b"k", changes=(change,)), old_put([old]))


def test_the_write_of_an_intent_needs_no_translation():
    write = PutRequest(b"b", b"k", changes=(Change(changes.ASSIGN, b"hf", b"v"), Change(changes.REMOVE, b"hg")))
    assert encode(write) == encode(old_put([[0, b"hf", b"v", 0], [1, b"hg", None, 0]]))


@pytest.mark.parametrize("old", [old_step(1), old_step(13), old_step(14), old_put([[12, b"c", b"v", 0]])])
def test_an_invalid_put_is_the_error_of_its_sender(old):
    with pytest.raises(PeerError):
        read(old)
