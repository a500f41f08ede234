"""KV.RELAY runs maintenance commands on other members, and nothing else."""

import json
from functools import partial

import pytest

from quorate.api.resp.commands.native.relay import run_relayed
from quorate.node.admin.reports.messages import RelayAsk
from quorate.node.admin.reports.relay import CommandRelay
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.resp_session import Session


def relay_command(cluster, name, command):
    relays = [CommandRelay(node.router, partial(run_relayed, Session().server)) for node in cluster.nodes.values()]
    return cluster.call(partial(relays[0].send, name, command.split()))


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_a_member_answers_a_relayed_command(name):
    assert json.loads(relay_command(SmallCluster(3), name, b"kv.repair START b").splitlines()[1])["state"] == "done"


@pytest.mark.parametrize("command", [b"GET k", b"KV.RELAY n1 KV.COMPACT START", b"KV.REPAIR START a b", b"KV.REPAIR x"])
def test_relay_refuses_other_commands_and_wrong_arguments(command):
    assert relay_command(SmallCluster(3), "n2", command).startswith(b"-ERR")


def test_no_command_is_relayed_to_an_unknown_member():
    cluster = SmallCluster(3)
    assert relay_command(cluster, "n9", b"KV.COMPACT START").kind == "caller"
    assert not any(isinstance(message, RelayAsk) for _, _, message in cluster.sent)
