"""Check the simulated counts of `requests.py` against real processes.

    python -m benchmarks.scaling.real_counts [--shape 3x4] [--only SET,GET] [--requests 400]

Both clusters get the same requests, one at a time, because batches would depend on this machine's cores. The real count
comes from the kernel (`ss`, of iproute2): on loopback, each frame between nodes is one TCP segment.
"""

import argparse
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import ExitStack
from functools import cache, partial
from typing import Any

import boto3
import hiredis
from botocore import xform_name

from benchmarks.scaling.hosts import Connection, Shape, Words, parse_shapes
from benchmarks.scaling.requests import measure
from benchmarks.scaling.simulated_hosts import SimulatedHosts
from benchmarks.scaling.workloads import WORKLOADS, Application, Workload, by_cluster, load, prepare
from benchmarks.shared.installed_cluster import installed_cluster
from benchmarks.shared.local_nodes import WAIT_S, say
from quorate.base import steps
from quorate.cli.nodes.local_cluster import HTTP_PORT_OFFSET, PEER_PORT_OFFSET


@cache
def _dynamodb_client(port: int) -> Any:
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    return boto3.client("dynamodb", "us-east-1", endpoint_url=f"http://127.0.0.1:{port}", **keys)


class RealHosts:
    def __init__(self, shape: Shape, as_redis: bool, conflicts: str, stack: ExitStack) -> None:
        options = [f"--workers={shape.workers}", *(["--as-redis"] if as_redis else [])]
        options += [f"--conflicts={conflicts}"] if conflicts else []
        cluster = stack.enter_context(installed_cluster(sys.executable, shape.hosts, *options))
        self.shape = shape
        self.base_port = int(cluster.addresses[0].rpartition(":")[2]) - 1
        self._stack = stack

    def connect(self, member: int) -> Connection:
        connection = self._stack.enter_context(socket.create_connection(("127.0.0.1", self.base_port + member), WAIT_S))
        reader = hiredis.Reader(encoding="utf-8")

        async def send(pipeline: Sequence[Words]) -> list[Any]:
            connection.sendall(b"".join(hiredis.pack_command(tuple(words)) for words in pipeline))
            replies: list[Any] = []
            while len(replies) < len(pipeline):
                reply = reader.gets()
                if reply is False:
                    received = connection.recv(1 << 16)
                    assert received, "the node has closed the connection"
                    reader.feed(received)
                elif not (isinstance(reply, list) and reply[:1] == ["message"]):
                    replies.append(reply)
            return replies

        return send

    async def call_dynamodb(self, member: int, operation: str, body: dict[str, Any]) -> dict[str, Any]:
        client = _dynamodb_client(self.base_port + HTTP_PORT_OFFSET + member)
        return getattr(client, xform_name(operation))(**body)

    def run(self, *clients: Coroutine[Any, Any, Any]) -> None:
        for client in clients:
            steps.run_synchronously(client)

    def wait(self, duration_ms: float) -> None:
        time.sleep(duration_ms / 1000)

    def frames_during(self, work: Callable[[], None]) -> tuple[int, float]:
        """Return the frames that the nodes have exchanged during `work`, and its duration in seconds."""
        before = self._segments()
        began = time.monotonic()
        work()
        return self._segments() - before, time.monotonic() - began

    def _segments(self) -> int:
        first = self.base_port + PEER_PORT_OFFSET + 1
        accepted = f"sport >= :{first} and sport < :{first + self.shape.members}"
        sockets = subprocess.run(["ss", "-Htin", accepted], capture_output=True, text=True, check=True).stdout
        return sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", sockets)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shape", type=parse_shapes, default="3x4", help="HOSTSxWORKERS")
    parser.add_argument("--only", default=",".join(WORKLOADS), help="kinds of requests (default: %(default)s)")
    parser.add_argument("--requests", type=int, default=400, help="requests of each kind")
    options = parser.parse_args()
    (shape,) = options.shape
    say(f"{'frames a request':18} simulated   real")
    for kind, names in by_cluster(options.only.split(",")).items():
        with ExitStack() as stack:
            hosts = RealHosts(shape, *kind, stack)
            real = Application(hosts)
            simulated = Application(SimulatedHosts(shape, *kind))
            for name in names:
                expected = measure([simulated], WORKLOADS[name], options.requests, 1).frames
                say(f"{name:18} {expected:9.1f} {real_frames(hosts, real, WORKLOADS[name], options.requests):6.1f}")


def real_frames(hosts: RealHosts, application: Application, workload: Workload, requests: int) -> float:
    prepare([application], workload)
    load([application], workload, requests // 3, 1)
    hosts.wait(1_000)
    idle, idle_s = hosts.frames_during(partial(hosts.wait, 1_000))
    busy, busy_s = hosts.frames_during(partial(load, [application], workload, requests, 1))
    return (busy - idle * busy_s / idle_s) / requests


if __name__ == "__main__":
    main()
