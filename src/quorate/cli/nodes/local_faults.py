"""`local`: do to a node of `quorate up` what the dashboard's buttons do, and wait until the cluster has reacted."""

import base64
import http.client
import json
import os
import time
from contextlib import closing
from typing import Any, Final
from urllib.parse import quote

import click
import msgspec

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.tables import show_document, show_line
from quorate.client.wire.credentials import login_arguments
from quorate.interface.calls.members import ListMembers
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.local_control import ACTIONS, LocalNodes
from quorate.interface.reports.documents import ClusterDocument

_WAIT_S: Final = 60
_RESULTS: Final = {
    "cut": "{} is cut off from the other nodes. Clients still reach it.",
    "heal": "{} is connected again.",
    "pause": "{} is paused.",
    "resume": "{} runs again.",
    "kill": "{} was killed.",
    "start": "{} runs again.",
    "wipe": "{} lost its disk, and has copied its data from the other replicas.",
    "add": "{0} is waiting for `quorate join {0}`.",
}


@click.command("local", epilog="\b\nExamples:\n  quorate local cut n3\n  quorate local heal n3\n  quorate local add n4")
@click.argument("action", type=click.Choice(ACTIONS), metavar="ACTION")
@click.argument("name", metavar="NODE")
@node_options
def local_command(action: str, name: str, cluster: Cluster, as_json: bool) -> None:
    """Try a fault on a node of `quorate up`, or add a node.

    \b
    cut, heal      cut NODE off from the other nodes, but not from clients; reconnect it
    pause, resume  freeze its process; let it continue
    kill, start    kill its process; start it again
    wipe           restart it with an empty disk; refused if that could lose data
    add            start a new node, which waits for `quorate join NODE`

    The command waits until the cluster has reacted. If a node is back, that includes the delivery of hints. To pause,
    kill or wipe a node, name another one in --node.
    """
    status = cluster.call(ShowStatus())
    address = next((one.http_address for one in status.members if one.name == status.seen_by), None)
    if address is None or not status.is_local:
        raise CallerError("only nodes that were started by `quorate up` support this")
    _request(cluster, address, f"/v1/local/{quote(name, safe='')}/{action}", b"{}")
    deadline_s = time.monotonic() + _WAIT_S
    while not _has_reacted(cluster, address, action, name):
        if time.monotonic() > deadline_s:
            raise Unavailable(f"{action} has begun, but has not finished within {_WAIT_S} s. See `quorate status`")
        sleep_poll_interval()
    nodes = _request(cluster, address, "/v1/local", None)
    show_document(nodes, as_json, lambda _: show_line(_RESULTS[action].format(name)))


def _has_reacted(cluster: Cluster, address: str, action: str, name: str) -> bool:
    if action == "add":
        return any(one.name == name for one in cluster.call(ListMembers()).candidates)
    states = {
        one.name: one.state for one in msgspec.convert(_request(cluster, address, "/v1/local", None), LocalNodes).nodes
    }
    status = msgspec.convert(_request(cluster, address, "/v1/local/cluster", None), ClusterDocument)
    reports = {one.name: one.report for one in status.members}
    if action in ("cut", "pause", "kill"):
        return not any(name in report.connected_to for report in reports.values())
    running = {one for one in reports if states.get(one) == "running"}
    if name not in running or any(running - {one, *reports[one].connected_to} for one in running):
        return False
    return len(running) < len(reports) or not any(
        one.hints.homes or one.not_ready_because or one.partitions_being_filled or one.cannot_vote_because
        for one in reports.values()
    )


def _request(cluster: Cluster, address: str, path: str, body: bytes | None) -> Any:
    headers = {"Content-Type": "application/json"}
    if cluster.password:
        *user, password = [os.fsencode(word) for word in login_arguments(cluster.password)]
        headers["Authorization"] = "Basic " + base64.b64encode(b"".join(user) + b":" + password).decode()
    try:
        with closing(http.client.HTTPConnection(address, timeout=_WAIT_S)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            document = json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise Unavailable(f"the HTTP port {address} did not answer: {error}") from None
    if response.status != 200:
        raise (Unavailable if response.status >= 500 else CallerError)(document["detail"])
    return document
