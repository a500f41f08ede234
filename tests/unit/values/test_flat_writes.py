"""Every kind of write survives its flat form, whose positions older releases and stored intents rely on."""

from typing import get_args

import msgspec
import pytest
from msgspec.structs import replace

from quorate.dynamo.versions.record_types import Context
from quorate.values.elements.changes import ADD, ASSIGN, IF_KEY_PRESENT, IF_UNCHANGED, SWAP_EXPIRY, Change
from quorate.values.elements.elements import COUNTER, EXPIRY
from quorate.values.flat_writes import FlatWrite
from quorate.values.intent_types import Intent
from quorate.values.key_transactions import CommitNeed, KeyState
from quorate.values.put_runs import RunPlace
from quorate.values.request_parts import routed_write, with_step
from quorate.values.requests import (
    ChangeElements,
    CommitHeld,
    Delivery,
    ExpiryByConsensus,
    FetchAndHold,
    Inquiry,
    OriginNode,
    PutRequest,
    RunPrograms,
    TransactionStep,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.step_types import Guard, LockedWrite, Prepare, Release
from quorate.values.write_encoding import decode_write, encode_write

SEEN = Context({7: 3})
INTENT = Intent(9, 1, (b"b", b"primary"), {})
INCREMENT = (Change(ADD, COUNTER, 1),)
OPTIONS = {
    "w": 2,
    "timeout_ms": 300,
    "strict": True,
    "operation": 11,
    "repeated": True,
    "age_ms": 40,
    "forward_id": 12,
    "delivery": Delivery(1, 2, 3, 4, 5),
    "origin_node": OriginNode(1, 2, 3),
    "is_requeue": True,
    "lock_token": 13,
    "place": RunPlace(14, 1),
}
PUT = PutRequest(b"b", b"k", b"v", "text/plain", SEEN, 5, True, IF_UNCHANGED, b"news", 6, True, True, True, 7, {8: 1})
CHANGE = ChangeElements(b"b", b"k", INCREMENT, SEEN, IF_UNCHANGED, b"news", 6, 15)
HOLD = {"token": 5, "hold_ms": 50}


def every_kind(**options):
    put, change = replace(PUT, **options), replace(CHANGE, **options)
    held = {**HOLD, "read": KeyState(SEEN, 0), "need": CommitNeed.MAJORITY, "needs_replica": False}
    return [
        put,
        PutRequest(b"b", b"k", **options),
        change,
        ChangeElements(b"b", b"k", (Change(SWAP_EXPIRY, EXPIRY, 9, IF_KEY_PRESENT),), **options),
        ExpiryByConsensus(b"b", b"k", (Change(ASSIGN, EXPIRY, 9),), **options),
        FetchAndHold(b"b", b"k", **HOLD, **options),
        CommitHeld(b"b", b"k", INCREMENT, **held, **options),
        TransactionStep(b"b", b"k", Guard(INTENT), SEEN, **options),
        TransactionStep(b"b", b"k", Release(4), **options),
        with_step(put, Prepare(INTENT)),
        with_step(change, LockedWrite(4)),
        RunPrograms(b"b", b"k", b"programs", **options),
        Inquiry(b"b", b"k", **{"delivery": OPTIONS["delivery"], **options}),
    ]


@pytest.mark.parametrize("options", [{}, OPTIONS], ids=["default envelope", "full envelope"])
def test_every_kind_of_write_is_decoded_as_it_was(options):
    writes = every_kind(**options)
    assert {type(write) for write in writes} >= set(get_args(WriteRequest))
    assert [decode_write(encode_write(write)) for write in writes] == writes


def test_the_examples_set_every_field_that_flattening_must_copy():
    assert {"bucket", "key", *OPTIONS} == set(WriteEnvelope.__struct_fields__)
    for write in (PUT, CHANGE):
        body = [field for field in msgspec.structs.fields(write) if field.name not in OPTIONS]
        assert all(getattr(write, field.name) != field.default for field in body)


def test_a_step_is_sent_and_applied_with_what_routing_has_added_to_its_envelope():
    added = {"bucket": b"other", "delivery": OPTIONS["delivery"]}
    routed = replace(with_step(PUT, LockedWrite(4)), **added)
    assert routed_write(routed) == decode_write(encode_write(routed)).write == replace(PUT, **added)


def test_an_inquiry_is_sent_as_the_conditional_delete_that_quorate_0_17_sends():
    label = OPTIONS["delivery"]
    delete = PutRequest(b"b", b"k", context=Context({1: 1}), delete=True, condition=IF_UNCHANGED, delivery=label)
    assert encode_write(Inquiry(b"b", b"k", delivery=label)) == encode_write(delete)
    outdated = replace(delete, context=Context({1: 1}, 0, 99))  # A client's delete after its bucket was replaced.
    assert decode_write(encode_write(outdated)) == outdated


def test_fields_keep_the_positions_that_quorate_0_17_reads():
    known = (
        "bucket key value content_type context w ttl_ms operation timeout_ms delete strict repeated changes condition "
        "expiry_ms age_ms delivery step keeps_expiry origin_node is_requeue lock_token forward_id publication hold "
        "shared_time read_clock"
    )
    assert " ".join(FlatWrite.__struct_fields__).startswith(known)
