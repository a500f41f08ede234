"""In a rolling upgrade, each release's command line operates the nodes of the other."""

import json

import pytest

from quorate.interface.calls import access, backups, buckets, maintenance, members, reports, restores
from quorate.interface.membership import ChangeRequest
from quorate.metadata.users import PasswordHash, UserChange
from tests.releases.installed import CURRENT, PREVIOUS
from tests.support.processes.settled import eventually
from tests.support.protocols.partial_replies import undeclared_fields

OLD, NEW = 1, 2
COMMANDS = """
    put carts alice milk; status --wide; members; ring; hints; tasks; top --wait 0; staleness; where carts alice
    transfers; level show; auto-replace; repair; compact; user set shop --read carts; user list; user access-key shop
    index create carts city; index list carts; feed on carts; bucket set carts undo=1h; bucket list; bucket show carts
    backup backups --keep 1; bucket delete carts --yes; bucket rollback carts --yes
    restore backups --bucket carts --replace --yes; restore backups --bucket carts --key alice --yes
    bucket prune carts --yes; weight n1 2 --yes; secret rotate
"""


@pytest.fixture
def mixed(nodes):
    nodes.found(PREVIOUS, 2)
    nodes.stop(NEW)
    nodes.start(CURRENT, NEW)
    return nodes


@pytest.mark.parametrize(("release", "node"), [(CURRENT, OLD), (PREVIOUS, NEW)], ids=["current", "previous"])
def test_a_command_line_operates_a_half_upgraded_cluster(mixed, release, node):
    for command in COMMANDS.strip().replace("\n", ";").split(";"):
        mixed.run(release, *command.split(), node=node)
    assert mixed.run(release, "get", "carts", "alice", node=node) == "milk"


def test_the_types_describe_the_replies_of_the_previous_release(mixed, tmp_path):
    def ask(call):
        with mixed.redis(OLD) as db:
            body = db.execute_command(*call.words())
        assert not undeclared_fields(call.reply_type(), json.loads(body)), call
        return call.read_reply(body)

    with mixed.redis(OLD) as db:
        db.set("carts:alice", "milk")
        db.sadd("carts:items", "tea")
    ask(buckets.SetBucket(b"carts", {"undo": "60"}))
    ask(buckets.CreateIndex(b"carts", "city", "city"))
    ask(access.SetUser("shop", UserChange(["carts"]), PasswordHash("sha256", bytes(16), bytes(32))))
    ask(maintenance.StartRepair())
    eventually("the repair ends", lambda: ask(maintenance.ShowRepair()).complete)
    ask(backups.StartBackup(str(tmp_path / "backups"), "20261223T161500Z"))
    eventually("the part is written", lambda: ask(backups.ShowBackup()).state == "done")
    assert ask(reports.LocateKey(b"alice", b"carts")).replicas[0].siblings[0].preview == "milk"
    for call in (
        reports.LocateKey(b"items", b"carts"), reports.ShowStatus(), reports.ShowRing(), reports.ShowTop(),
        reports.EstimateStaleness(), reports.ListEchoedOptions(), members.ShowLevel(), members.ShowAutoReplace(),
        members.PreviewForce(["n2"]), maintenance.StartCompaction(), access.BeginRotation(), backups.ShowHistory(),
        backups.PauseTransactions("END"), restores.BeginRestore(0), restores.HoldWrites(0, b"carts"),
        buckets.ListBuckets(), buckets.ListSizes(), buckets.DeleteBucket(b"carts"), buckets.ListUndos(),
        buckets.PreviewRollback(b"carts"),
    ):  # fmt: skip
        ask(call)
    mixed.launch_candidate(CURRENT, 3)
    eventually("n3 asks to join", lambda: ask(members.ListMembers()).candidates)
    join = ChangeRequest("join", "n3")
    assert ask(members.CommitChange(ask(members.PlanChange(join)).id, join)).joining == ["n3"]
    eventually("n3 has joined", lambda: ask(members.ShowTransfers()).plan is None)
