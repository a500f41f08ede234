"""Compare transactions on two keys with single puts in a `conflicts=none` bucket.

    python -m benchmarks.request_cost.transactions [--rounds 5] [--seconds 3] [--profile]
    python -m benchmarks.request_cost.transactions --syncs [--rounds 5] [--seconds 3]
    python -m benchmarks.request_cost.transactions --release PYTHON [--rounds 10] [--seconds 1] [--profile]

Three nodes (rocksdb), and Redis clients that send one request at a time. The workloads take turns, so that a change in
the machine's speed affects all alike. Prints the median rate of each, the nodes' processor time, and the ratios. Each
client writes its 50 keys, or pairs of keys, in turn.

With `--syncs`, a second cluster with `sync_transactions=false` takes turns with the first.

With `--release`, it compares commands on single keys of a `conflicts=none` bucket with those of another release, which
is installed for that Python. These clients send 16 commands at a time, so that the nodes limit the rate.

Its results justify the default of `sync_transactions`, and the design in docs/internals/transactions.md.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

import hiredis

from benchmarks.shared.installed_cluster import installed_cluster
from benchmarks.shared.local_nodes import cpu_s, say
from benchmarks.shared.node_profile import profile
from quorate.client.wire.protocol import encode

CLIENTS = 16
KEYS_PER_CLIENT = 50
PIPELINE_DEPTH = 16

Request = Callable[[int, int], list[bytes]]
"""A function that returns the commands of one request, given the client's number and the request's number."""


class Cluster(NamedTuple):
    addresses: list[str]
    pids: list[int]


class RunResult(NamedTuple):
    rate: float
    cpu_us: float
    """The processor time of all nodes for each request."""
    errors: int
    success_count: int


def single_put(client: int, turn: int) -> list[bytes]:
    return [encode(b"SET", b"t:p%d-%d" % (client, turn % KEYS_PER_CLIENT), b"value")]


def transfer_commands(source: bytes, target: bytes) -> list[bytes]:
    return [encode(b"MULTI"), encode(b"DECR", source), encode(b"INCR", target), encode(b"EXEC")]


def transfer_on_own_keys(client: int, turn: int) -> list[bytes]:
    return transfer_commands(*(b"t:%b%d-%d" % (side, client, turn % KEYS_PER_CLIENT) for side in (b"a", b"b")))


def set_two_own_keys(client: int, turn: int) -> list[bytes]:
    names = [b"t:%b%d-%d" % (side, client, turn % KEYS_PER_CLIENT) for side in (b"c", b"d")]
    return [encode(b"MULTI"), *[encode(b"SET", name, b"value") for name in names], encode(b"EXEC")]


def transfer_on_shared_keys(client: int, turn: int) -> list[bytes]:
    return transfer_commands(b"t:source", b"t:target")


def make_pipelined_request(name: bytes, prefix: bytes, *arguments: bytes) -> Request:
    return lambda client, _: [
        encode(name, b"t:%b%d-%d" % (prefix, client, at), *arguments) for at in range(PIPELINE_DEPTH)
    ]


WORKLOADS: dict[str, tuple[Request, int]] = {
    "puts": (single_put, CLIENTS),
    "uncontended transactions, two puts": (set_two_own_keys, CLIENTS),
    "uncontended transactions, two increments": (transfer_on_own_keys, CLIENTS),
    "one client on two keys": (transfer_on_shared_keys, 1),
    f"{CLIENTS} clients on two keys": (transfer_on_shared_keys, CLIENTS),
}
SINGLE_KEY_REQUESTS = {
    "SET": make_pipelined_request(b"SET", b"s", b"value"),
    "GET": make_pipelined_request(b"GET", b"s"),
    "INCR": make_pipelined_request(b"INCR", b"n"),
    "HSET": make_pipelined_request(b"HSET", b"h", b"field", b"value"),
}


@contextmanager
def consensus_cluster(python: str) -> Iterator[Cluster]:
    with installed_cluster(python) as cluster:
        cluster.command("bucket", "set", "t", "conflicts=none")
        yield Cluster(cluster.addresses, cluster.pids)


async def run_client(address: str, request: Request, client: int, ends_s: float) -> tuple[int, int]:
    """Send requests one at a time until `ends_s`. Return the numbers of successes and errors."""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    parser, turns, errors = hiredis.Reader(), 0, 0
    while time.monotonic() < ends_s:
        commands = request(client, turns)
        writer.write(b"".join(commands))
        failed = False
        for _ in commands:
            while (reply := parser.gets()) is False:
                if not (received := await reader.read(65_536)):
                    raise SystemExit(f"the node at {address} has closed the connection")
                parser.feed(received)
            failed |= any(isinstance(one, hiredis.ReplyError) for one in (reply if type(reply) is list else [reply]))
        turns += 1
        errors += failed
    writer.close()
    return turns - errors, errors


async def measure(cluster: Cluster, request: Request, clients: int, seconds: float, first_node: int) -> RunResult:
    began_s, used_s = time.monotonic(), sum(map(cpu_s, cluster.pids))
    addresses = [cluster.addresses[(first_node + client) % 3] for client in range(clients)]
    counts = await asyncio.gather(
        *(run_client(one, request, at, began_s + seconds) for at, one in enumerate(addresses))
    )
    done, errors = map(sum, zip(*counts, strict=True))
    cpu_us = 1e6 * (sum(map(cpu_s, cluster.pids)) - used_s) / (done + errors)
    return RunResult(done / (time.monotonic() - began_s), cpu_us, errors, done)


def measure_interleaved(runs: list[tuple[Cluster, Request, int]], rounds: int, seconds: float) -> list[RunResult]:
    """Measure `runs` in interleaved rounds, and return the medians and the total errors of each.

    An additional first round creates the keys, and is left out of the medians.
    """
    found = [[asyncio.run(measure(*run, seconds, turn)) for run in runs] for turn in range(1 + rounds)]
    return [
        RunResult(
            statistics.median(one.rate for one in figures[1:]),
            statistics.median(one.cpu_us for one in figures[1:]),
            sum(one.errors for one in figures),
            sum(one.success_count for one in figures),
        )
        for figures in zip(*found, strict=True)
    ]


def profile_run(title: str, run: tuple[Cluster, Request, int], seconds: float, commands: int = 1) -> None:
    """Profile the nodes during `run`. Each request counts as `commands` operations."""
    profile(title, *run[0], lambda: commands * asyncio.run(measure(*run, seconds, 0)).success_count)


def compare_workloads(rounds: int, seconds: float, profiles: bool) -> None:
    with consensus_cluster(sys.executable) as cluster:
        found = measure_interleaved([(cluster, *workload) for workload in WORKLOADS.values()], rounds, seconds)
        for name, workload in WORKLOADS.items() if profiles else ():
            profile_run(name, (cluster, *workload), seconds)
    report(found)


def compare_syncs(rounds: int, seconds: float) -> None:
    with consensus_cluster(sys.executable) as synced, consensus_cluster(sys.executable) as unsynced:
        for address in unsynced.addresses:
            host, _, port = address.rpartition(":")
            with socket.create_connection((host, int(port))) as connection:
                connection.sendall(encode(b"CONFIG", b"SET", b"sync_transactions", b"false"))
                if (reply := connection.recv(1024)) != b"+OK\r\n":
                    raise SystemExit(f"the node at {address} keeps its syncs: {reply!r}")
        runs = [(cluster, *workload) for workload in WORKLOADS.values() for cluster in (synced, unsynced)]
        found = measure_interleaved(runs, rounds, seconds)
    for setting, figures in (("true", found[::2]), ("false", found[1::2])):
        say(f"sync_transactions={setting}")
        report(figures)


def report(found: list[RunResult]) -> None:
    for name, one in zip(WORKLOADS, found, strict=True):
        say(f"{name}: {one.rate:.0f}/s, {one.cpu_us:.0f} µs of processor time each, {one.errors} errors")
    puts, two_puts, two_increments, one_client, all_clients = [one.rate for one in found]
    say(f"uncontended transactions / puts: {two_puts / puts:.2f} (puts), {two_increments / puts:.2f} (increments)")
    say(f"{CLIENTS} clients / one client: {all_clients / one_client:.2f}")


def compare_releases(python: str, rounds: int, seconds: float, profiles: bool) -> None:
    with consensus_cluster(sys.executable) as ours, consensus_cluster(python) as theirs:
        runs = [(cluster, request, CLIENTS) for request in SINGLE_KEY_REQUESTS.values() for cluster in (ours, theirs)]
        found = measure_interleaved(runs, rounds, seconds)
        for name, request in SINGLE_KEY_REQUESTS.items() if profiles else ():
            profile_run(f"{name} here", (ours, request, CLIENTS), seconds, PIPELINE_DEPTH)
            profile_run(f"{name} in the release", (theirs, request, CLIENTS), seconds, PIPELINE_DEPTH)
    for name, here, there in zip(SINGLE_KEY_REQUESTS, found[::2], found[1::2], strict=True):
        say(
            f"{name}: {PIPELINE_DEPTH * here.rate:.0f}/s here, {PIPELINE_DEPTH * there.rate:.0f}/s in the release "
            f"({here.rate / there.rate:.2f}); {here.cpu_us / PIPELINE_DEPTH:.0f} and "
            f"{there.cpu_us / PIPELINE_DEPTH:.0f} µs of processor time; {here.errors} and {there.errors} errors"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, help="turns of each workload")
    parser.add_argument("--seconds", type=float, help="duration of a turn")
    parser.add_argument("--release", metavar="PYTHON", help="compare with the release that this interpreter has")
    parser.add_argument("--syncs", action="store_true", help="compare with sync_transactions=false")
    parser.add_argument("--profile", action="store_true", help="show where the processor time goes; needs perf")
    options = parser.parse_args()
    if options.release:
        compare_releases(options.release, options.rounds or 10, options.seconds or 1, options.profile)
    elif options.syncs:
        compare_syncs(options.rounds or 5, options.seconds or 3)
    else:
        compare_workloads(options.rounds or 5, options.seconds or 3, options.profile)


if __name__ == "__main__":
    main()
