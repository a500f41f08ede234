"""The commands that change the cluster's membership, and what Redis clients see during a change."""

import json
from collections import Counter
from typing import Any

import msgspec
import pytest

from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.dynamo.ring.transition import Side, StagedRing, staged
from quorate.interface.calls.members import CHANGE_BYTES_MAX, PlanChange
from quorate.interface.membership import (
    NAME_BYTES_MAX,
    ChangeRequest,
    Join,
    Leave,
    Region,
    Relocate,
    Remedy,
    RenameRegion,
    Replace,
    SetWeight,
)
from quorate.metadata.contents import read_ring
from quorate.metadata.placement.stages import abort, begin_plan, next_stage
from tests.support.protocols.fake_store import members_with_ports
from tests.support.protocols.resp_session import Session

JOIN_CHANGE = {"kind": "join", "node": "n4"}


def ring_during_change(session: Session) -> StagedRing:
    """Return a ring in which n4 joins and takes over the partitions of n1, which leaves."""
    ring = staged(session.store.ring())
    *_, newcomer = members_with_ports([7401, 7402, 7403, 7404])
    owners = [4 if owner == 1 else owner for owner in ring.owners]
    return begin_plan(ring, "plan", Side([*ring.members[1:], newcomer], owners), [])


def advertised_ports(session: Session) -> set[int]:
    """Return the client ports of all nodes that CLUSTER SLOTS names."""
    return {node[1] for _, _, node in session.call("CLUSTER", "SLOTS")}


def test_a_membership_plan_can_be_previewed_started_and_aborted() -> None:
    session = Session()
    session.store.data.candidates.append("n4")
    planned = json.loads(session.call("KV.PLAN", json.dumps(JOIN_CHANGE)))
    assert session.store.requests == [PlanChange(ChangeRequest("join", "n4"))]
    assert json.loads(session.call("KV.TRANSFERS"))["plan"] is None
    begun = json.loads(session.call("KV.COMMIT", planned["id"], json.dumps(JOIN_CHANGE)))
    assert begun["plan"] == planned["id"]
    assert json.loads(session.call("KV.TRANSFERS")) == begun
    assert json.loads(session.call("KV.ABORT"))["plan"] is None
    assert "nothing to abort" in session.error("KV.ABORT")


LOST_JSON = {"stopped": True, "even_if_running": True, "remedy": {"delete_buckets": ["b"]}}
LOST = {**LOST_JSON, "remedy": Remedy(("b",))}


@pytest.mark.parametrize(
    ("sent", "change"),
    [
        ({"kind": "join", "region": ""}, Join(Region(""))),
        ({"kind": "leave", "region": "us", **LOST_JSON}, Leave(Region("us"), **LOST)),
        ({"kind": "replace", "node": "n1", "by": "n5", **LOST_JSON}, Replace("n1", "n5", **LOST)),
        ({"kind": "weight", "node": "n1", "weight": 3, "by": "", "region": None}, SetWeight("n1", 3)),
        ({"kind": "relocate", "node": "n1", "host": "h", "zone": "z"}, Relocate("n1", host="h", zone="z")),
        ({"kind": "rename", "region": "us", "by": "eu"}, RenameRegion(old_name="us", new_name="eu")),
    ],
)
def test_every_field_of_a_membership_change_reaches_the_store(sent, change) -> None:
    session = Session()
    session.store.fail_next = [Failure("unavailable", "no majority answers")] * 2
    session.call("KV.PLAN", json.dumps(sent))
    session.call("KV.COMMIT", "abc", json.dumps(sent))
    planned, committed = session.store.requests
    assert (planned.change.change(), committed.change.change(), committed.plan_id) == (change, change, "abc")


def test_members_are_listed_and_lost_ones_can_be_forced_out() -> None:
    session = Session()
    assert [member["name"] for member in json.loads(session.call("KV.MEMBERS"))["members"]] == ["n1", "n2", "n3"]
    assert json.loads(session.call("KV.FORCE", '["n1", "n2"]'))["forced"]
    assert session.store.data.lost == ["n1", "n2"]


@pytest.mark.parametrize(
    "command", [["KV.PLAN", json.dumps(JOIN_CHANGE)], ["KV.ABORT"], ["KV.FORCE", '["n1"]'], ["KV.MEMBERS"]]
)
def test_membership_commands_report_failures_of_the_store(command: list[str]) -> None:
    session = Session()
    session.store.fail_next.append(Failure("unavailable", "no majority answers", ["n2", "n3"]))
    assert session.error(*command) == "UNAVAILABLE no majority answers (no answer from n2, n3)"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["KV.PLAN", "{"], "a change, such as"),
        (["KV.PLAN", "[" * 900], "a change, such as"),
        (["KV.PLAN", '{"kind": "join"}'], "'node' must be a node's name"),
        (["KV.PLAN", '{"kind": "jion", "node": "n4"}'], "Invalid enum value 'jion'"),
        (["KV.PLAN", '{"kind": "join", "node": "n4", "wieght": 2}'], "unknown field `wieght`"),
        (["KV.PLAN", '{"kind": "weight", "node": "n4", "weight": "2"}'], "Expected `int`"),
        (["KV.PLAN", '{"kind": "leave", "node": "n4", "stopped": 1}'], "Expected `bool`"),
        (["KV.PLAN", '{"kind": "join", "node": ""}'], "'node' must be a node's name"),
        (["KV.PLAN", '{"kind": "join", "node": "n4", "region": "us"}'], "a node or a region, not both"),
        (["KV.PLAN", '{"kind": "relocate", "node": "n4", "region": "us"}'], "a node cannot change its region"),
        (["KV.PLAN", '{"kind": "replace", "node": "n4"}'], "'by' must be a node's name"),
        (["KV.PLAN", json.dumps({"kind": "join", "node": "n" * (NAME_BYTES_MAX + 1)})], "'node' must be a node's name"),
        (["KV.PLAN", " " * (CHANGE_BYTES_MAX + 1)], f"at most {CHANGE_BYTES_MAX} bytes"),
        (["KV.COMMIT", "", json.dumps(JOIN_CHANGE)], "the id that KV.PLAN returned"),
        (["KV.COMMIT", "x" * 65, json.dumps(JOIN_CHANGE)], "the id that KV.PLAN returned"),
        (["KV.COMMIT", "abc"], "wrong number of arguments"),
        (["KV.FORCE", "n1"], "the lost members, such as"),
        (["KV.FORCE", "[]"], "the names of the lost members"),
        (["KV.FORCE", '["n1", ""]'], "a lost member must be a node's name"),
        (["KV.FORCE", "[1]"], "Expected `str`"),
        (["KV.TRANSFERS", "x"], "wrong number of arguments"),
    ],
)
def test_invalid_input_is_named_in_the_error_and_not_passed_to_the_store(arguments: list[str], message: str) -> None:
    session = Session()
    error = session.error(*arguments)
    assert error.startswith("ERR ")
    assert message in error
    assert session.store.requests == []
    assert session.call("PING") == b"PONG"


def test_during_a_membership_change_redis_clients_see_the_replicas_that_serve_reads() -> None:
    session = Session()
    ring = ring_during_change(session)
    session.store.data.ring = ring
    assert len(ring.members) == 4
    assert advertised_ports(session) == {7401, 7402, 7403}, "n4 is being filled, and nobody reads from it"
    assert session.call("CLUSTER", "NODES").count(b"\n") == 3
    session.store.data.ring = next_stage(ring)
    assert advertised_ports(session) == {7402, 7403, 7404}
    session.store.data.ring = next_stage(next_stage(ring))
    assert advertised_ports(session) == {7402, 7403, 7404}
    session.store.data.ring = abort(ring)
    assert advertised_ports(session) == {7401, 7402, 7403}


def test_cluster_slots_follow_the_replicas_that_serve_reads() -> None:
    session = Session()
    for ring in (ring_during_change(session), next_stage(ring_during_change(session))):
        session.store.data.ring = ring
        slots: Counter[int] = Counter()
        for first, last, node in session.call("CLUSTER", "SLOTS"):
            slots[node[1] - 7400] += last - first + 1
        owned = Counter(read_ring(ring).owners)
        assert {number: count * 256 for number, count in owned.items()} == slots


@pytest.mark.parametrize("number", [1, 4])
def test_a_node_reports_its_own_id_while_joining_and_after_leaving(number: int) -> None:
    session = Session()
    session.store.number = number
    ring = ring_during_change(session)
    for stage in (ring, next_stage(ring), next_stage(next_stage(ring))):
        session.store.data.ring = stage
        assert session.call("CLUSTER", "MYID") == f"{number:032x}".encode().ljust(40, b"0")


def test_kv_ring_includes_the_running_plan_and_the_default_n() -> None:
    session = Session()
    session.store.data.ring = ring_during_change(session)
    session.store.data.buckets = BucketTable(buckets={b"default": BucketSettings(n=1)})
    told: dict[str, Any] = json.loads(session.call("KV.RING"))
    assert told["transition"]["plan"] == "plan"
    assert len(told["members"]) == 4
    assert len(told["transition"]["after"]["members"]) == 3
    assert told["default_n"] == 3, "of buckets that were not set, and not of the bucket 'default'"
    member = msgspec.convert(told["members"][3], Member)
    assert member.name == "n4"
