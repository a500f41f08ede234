"""A preview says what its request will do, and the request is refused if more would be lost by then."""

import json
from functools import partial

import pytest

from quorate.api.admin.caller import Caller
from quorate.api.resp.previews import stakes_of_commands
from quorate.base.failure import Code, Failure
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.interface.calls.members import CommitChange, PlanChange
from quorate.interface.membership import ChangeRequest
from quorate.interface.previews.stakes import is_covered_by, make_preview
from quorate.metadata.users import Account, User
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import call, server_of, session_of

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]
ADMIN = User(admin=True)


class PreviewCluster(MembershipCluster):
    def __init__(self, size=3):
        super().__init__(size)
        self.run("KV.DEFAULTS undo=3600")

    def run(self, *lines):
        replies = session_of(self, 1).pipeline(*lines)
        assert not any(isinstance(one, Exception) for one in replies), replies
        self.world.run(100)

    def fill(self, bucket, count):
        self.run(*[f"SET {bucket}:{number} v" for number in range(count)])

    def stakes(self, lines, user=ADMIN):
        server = server_of(self, 1)
        session = Session(server.database, Account("ann", user))
        commands = [line.encode().split() for line in lines.split("; ")]
        operation = stakes_of_commands(server.commands, commands, Caller(self.nodes[1], session, "", server.logins))
        return self.call(partial(run_command, session, operation))

    def lost_keys(self, lines, user=ADMIN):
        """The keys of each loss: first those that are deleted, and then those that cannot return."""
        return [one.keys for one in self.stakes(lines, user) if one.is_loss]


def ask(cluster, admin_call):
    replies = []
    cluster.nodes[1].admin.call(admin_call, replies.append)
    cluster.run_until(lambda: replies)
    return replies[0]


def test_a_preview_covers_the_buckets_that_its_user_and_database_reach():
    cluster = PreviewCluster()
    cluster.run("KV.BUCKET cache undo=0")
    for bucket, count in (("a", 1), ("cache", 2), ("redis-db-3", 4), ("frozen", 8)):
        cluster.fill(bucket, count)
    cluster.run("KV.BUCKET frozen read_only=true")
    assert cluster.lost_keys("flushall async") == [7, 2]
    assert cluster.lost_keys("MULTI; FLUSHDB; EXEC") == [3, 2]
    assert cluster.lost_keys("SELECT 3; FLUSHDB") == [4]
    assert cluster.lost_keys("FLUSHALL", User(write=["a*"])) == cluster.lost_keys("KV.DROP a") == [1]
    assert cluster.lost_keys("FLUSHALL", User(write=["other"])) == []
    assert cluster.stakes("KV.DROP a; FLUSHALL; KV.BUCKET a ttl=1", User(read=["*"])) == []
    assert cluster.stakes("GET a:0; KV.STATUS; NOPE; FLUSHALL x; KV.DROP; SCRIPT; KV.BUCKET a r=1") == []
    assert isinstance(cluster.stakes("KV.DROP frozen"), Failure)
    assert len(call(cluster, "KEYS", "*")) == 11


@pytest.mark.parametrize(("later", "lost", "returned"), [(2, [2, 2], 5), (9, [9, 5], 9)])
def test_a_preview_names_the_version_that_a_second_deletion_loses(later, lost, returned):
    cluster = PreviewCluster()
    cluster.fill("a", 5)
    cluster.run("KV.DROP a")
    cluster.fill("a", later)
    assert cluster.lost_keys("KV.DROP a") == lost
    cluster.run("KV.DROP a")
    assert json.loads(call(cluster, "KV.UNDO", "a"))["returned_keys"] == returned


@pytest.mark.parametrize("command", ["FLUSHALL", "KV.DROP a"])
def test_a_preview_is_refused_like_its_request(command):
    cluster = PreviewCluster(5)
    cluster.fill("a", 2)
    cluster.kill(4)
    cluster.kill(5)
    cluster.world.run(3_000)
    assert cluster.stakes(command).missing == ["n4", "n5"]
    assert isinstance(call(cluster, *command.split()), Exception)


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    ("command", "change", "holds"),
    [
        ("KV.DROP a", ["DEL a:0", "SET b:0 v"], True),
        ("KV.DROP a", ["SET a:new v"], False),
        ("FLUSHALL", ["KV.BUCKET a undo=0"], False),
        ("KV.DROP a", ["KV.DROP a", "KV.SWAP PRUNE a", "SET a:other v"], False),
        ("KV.BUCKET b ttl=5", ["SET b:0 v"], False),
    ],
)
def test_a_preview_holds_unless_more_would_be_lost(command, change, holds):
    cluster = PreviewCluster()
    cluster.fill("a", 3)
    shown = make_preview(cluster.stakes(command))
    cluster.run(*change)
    assert is_covered_by(shown.id, cluster.stakes(command)) == holds


def test_the_second_preview_of_a_growing_bucket_covers_further_keys_but_no_other_loss():
    cluster = PreviewCluster()
    cluster.fill("a", 1)
    first = make_preview(cluster.stakes("KV.DROP a"))
    cluster.fill("a", 2)
    second = make_preview(cluster.stakes("KV.DROP a"), first.id)
    cluster.fill("a", 3)
    assert is_covered_by(second.id, cluster.stakes("KV.DROP a"))
    assert not is_covered_by(second.id, cluster.stakes("FLUSHALL"))
    cluster.run("KV.BUCKET a undo=0")
    assert not is_covered_by(second.id, cluster.stakes("KV.DROP a"))


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    "change", [ChangeRequest("leave", "n4"), ChangeRequest("join", "n5"), ChangeRequest("replace", "n3", by="n5")]
)
def test_a_plan_is_refused_if_its_node_has_stopped_since_the_preview(change):
    cluster = MembershipCluster(4)
    cluster.wait_to_join(5)
    first = ask(cluster, PlanChange(change))
    cluster.waiting.clear()
    if change.kind == "leave":
        cluster.kill(4)
    cluster.world.run(3_000 if change.kind == "leave" else 10)
    refusal = ask(cluster, CommitChange(first.id, change, first.warnings))
    assert refusal.code is Code.PREVIEW_OUTDATED and cluster.ring_now().transition is None
    second = ask(cluster, PlanChange(change))
    assert len(second.warnings) == len(first.warnings) + 1
    assert second.options == (["stopped"] if change.kind == "leave" else [])
    assert ask(cluster, CommitChange(second.id, change, second.warnings)).plan == second.id


def test_a_plan_warns_of_a_candidate_that_has_only_just_stopped():
    cluster = MembershipCluster(3, partitions=32)
    cluster.wait_to_join(4)
    join = PlanChange(ChangeRequest("join", "n4"))
    assert not ask(cluster, join).warnings
    cluster.waiting.clear()
    (warning,) = ask(cluster, join).warnings
    assert warning.startswith("n4")


def test_a_preview_warns_before_lists_become_unusable_and_they_return_afterwards():
    cluster = PreviewCluster()
    cluster.run("KV.BUCKET a conflicts=none")
    cluster.run("RPUSH a:jobs 1", "KV.DROP a")
    changes = ("a conflicts=lww", "a conflicts=default", "a conflicts=none", "b conflicts=lww")
    assert [len(cluster.stakes(f"KV.BUCKET {one}")) for one in changes] == [1, 1, 0, 0]
    for line in ("KV.BUCKET a conflicts=siblings", "KV.SWAP ROLLBACK a", "KV.BUCKET a conflicts=none"):
        cluster.run(line)
        cluster.until_steady()
    assert call(cluster, "LRANGE", "a:jobs", "0", "-1") == [b"1"]


def test_siblings_that_are_only_kept_for_a_rollback_are_refused_with_a_remedy_that_works():
    cluster = PreviewCluster()
    for value in ("milk", "tea"):
        call(cluster, "KV.PUT", "a:k", value, "CTX", "")
    cluster.run("KV.DROP a")
    assert "`quorate bucket prune a`" in str(call(cluster, "KV.BUCKET", "a", "conflicts=lww"))
    cluster.run("KV.SWAP PRUNE a", "KV.BUCKET a conflicts=lww")
    cluster.until_steady()
    assert cluster.nodes[1].bucket_properties(b"a").conflicts == "lww"
