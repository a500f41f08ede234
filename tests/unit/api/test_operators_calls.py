"""The command, the route and the client of an operator's call all follow its declaration."""

import json
import re
from pathlib import Path

import msgspec
import pytest

import quorate
from quorate.api.admin.caller import HANDLERS
from quorate.api.admin.dispatch import CALLS
from quorate.api.resp.commands.native.admin import parse_call
from quorate.base.errors import CallerError, PeerError
from quorate.interface.calls import access, backups, buckets, members, reports, restores
from quorate.interface.calls.call import arguments_of, syntax_of
from quorate.interface.membership import ChangeRequest, Remedy
from quorate.interface.merged_backups import Source
from quorate.metadata.users import PasswordHash, UserChange
from tests.support.clusters.small_cluster import SmallCluster

BACKUP_ID = "20261223T161500Z"
REMEDY = '{"delete_buckets":["b"],"accept_partial_transactions":false}'
COMMANDS = {
    'KV.PLAN {"kind":"join","node":"n4"}': members.PlanChange(ChangeRequest("join", "n4")),
    'KV.FORCE ["n2"] RUNNING': members.ForceRemoval(["n2"], running=True),
    f'KV.FORCE ["n2"] PREVIEW REMEDY {REMEDY}': members.PreviewForce(["n2"], Remedy(("b",))),
    "KV.RING 0": reports.ShowNewerRing(0),
    "KV.BUCKET b": buckets.ShowBucket(b"b"),
    "KV.BUCKET b n=3 regions=a=b": buckets.SetBucket(b"b", {"n": "3", "regions": "a=b"}),
    "KV.SIZES CURSOR 0a LIMIT 5": buckets.ListSizes(cursor=b"0a", limit=5),
    "KV.DROP FORCE": buckets.DeleteBucket(b"FORCE"),
    "KV.SWAP ROLLBACK b FORCE": buckets.RollBack(b"b", force=True),
    "KV.SWAP ROLLBACK  7": buckets.RollBack(b"", 7),
    "KV.SWAP COMMIT a 1 FORCE 2 FORCE": buckets.SwapEpochs({b"a": 1, b"FORCE": 2}, force=True),
    "KV.UNDO  LATEST": buckets.PreviewRollback(b"", latest=True),
    f"KV.BACKUP START /b {BACKUP_ID} REGION KEY 0aff": backups.StartBackup("/b", BACKUP_ID, False, True, b"\n\xff"),
    "KV.BACKUP HISTORY ON /b 0123456789abcdef 0aff": backups.StartHistory("/b", "0123456789abcdef", b"\n\xff"),
    "KV.RESTORE MERGE WRITABLE b:k x": restores.MergeRecords(Source.WRITABLE, [(b"b:k", b"x")]),
    "KV.RESTORE COPY b 1 k ANY l 5": restores.CopyKeys(b"b", 1, [(b"k", None), (b"l", 5)]),
    "KV.RESTORE LIST b  al": restores.ListTimes(b"b", b"", b"al"),
    "KV.RESTORE DELETE b": restores.DeleteKeys(b"b"),
}


@pytest.mark.parametrize("command", COMMANDS)
def test_a_call_and_its_command_convert_into_each_other(command):
    words = command.encode().split(b" ")
    assert parse_call(words) == COMMANDS[command]
    assert COMMANDS[command].words() == words


def test_a_password_hash_survives_its_command():
    call = access.SetUser("shop", UserChange(["carts"]), PasswordHash("sha256", bytes(16), bytes(32)))
    assert parse_call(call.words()) == call


def test_keywords_may_have_any_case_and_options_any_order():
    assert parse_call(b"kv.sizes limit 5 Bucket b".split()) == buckets.ListSizes(b"b", limit=5)


@pytest.mark.parametrize(
    "command",
    [
        "KV.SIZES LIMIT", "KV.SIZES LIMIT 1 LIMIT 2", "KV.SIZES LIMIT -1", "KV.DROP b NOW", "KV.SWAP COMMIT a",
        "KV.SWAP COMMIT a 1 a 2", "KV.SWAP COMMIT FORCE", "KV.RING " + "9" * 5_000, "KV.INDEX CREATE b i f DATE",
        "KV.BACKUP HISTORY ON /b 0123456789abcdef", "KV.BUCKET b n", "GET k",
    ],
)  # fmt: skip
def test_a_malformed_command_is_refused(command):
    with pytest.raises(CallerError):
        parse_call(command.encode().split())


def test_every_field_has_a_place_in_the_syntax_and_is_optional_there_if_it_has_a_default():
    for kind in [one for one in CALLS if one.syntax and one is not reports.LocateKey]:
        parts = {part.field: part.is_optional for part in syntax_of(kind).parts if part.field}
        assert parts == {one.name: not one.required for one in msgspec.structs.fields(kind)}, kind
        assert arguments_of(kind).keys() <= parts.keys()


def test_every_call_has_one_handler_unless_it_needs_a_real_process():
    in_node = SmallCluster(1).nodes[1].admin._handlers
    assert in_node.keys() & HANDLERS.keys() == {access.SetUser}, "only this one is checked, and then passed to the node"
    for kind in {*CALLS} - in_node.keys() - HANDLERS.keys():
        assert (
            re.search("Compaction|ShowTop|ShowUsage|ShowActivity", kind.__name__) or kind.__module__ == backups.__name__
        )


def test_every_reply_is_typed_to_its_last_field():
    _, components = msgspec.json.schema_components([kind.reply_type() for kind in CALLS])
    assert not re.findall(
        r'.{60}(?:\{"type": "(?:object|array)"\}|"additionalProperties": \{\})', json.dumps(components)
    )


def test_a_reply_keeps_the_fields_of_a_newer_node_and_one_of_another_type_is_an_error():
    sent = {"feature_level": 99, "supported": {}, "added_later": [1]}
    reply = members.ShowLevel().read_reply(json.dumps(sent))
    assert (reply.feature_level, reply.document) == (99, sent)
    assert reply.amended(feature_level=1).document == sent | {"feature_level": 1}
    for body in (b"{}", b"[", 1):
        with pytest.raises(PeerError):
            members.ShowLevel().read_reply(body)


def test_the_command_line_reads_no_reply_without_its_type():
    for path in Path(quorate.__file__).with_name("cli").rglob("*.py"):
        assert not re.search(r"\.document(\[|\.get\(|\()", path.read_text()), path
