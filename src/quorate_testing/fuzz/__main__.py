"""The command line of the fuzzers.

    python -m quorate_testing.fuzz resp --messages 1000000 --seed 7
    python -m quorate_testing.fuzz all --messages 10000

Exit code 1: something was found. Equal seeds send equal messages.
"""

import argparse
import secrets
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from rich.console import Console

from quorate._platform import peak_memory_bytes
from quorate_testing.fuzz.dynamodb_bodies import DynamoDbFuzzer
from quorate_testing.fuzz.findings import Finding, Findings
from quorate_testing.fuzz.hostile_peer import HostilePeer
from quorate_testing.fuzz.http_port import HttpPortFuzzer
from quorate_testing.fuzz.lua_boundary import LuaFuzzer
from quorate_testing.fuzz.resp_port import RespPortFuzzer

ALL_FUZZERS: Final = "all"
FUZZERS_BY_NAME: Final[dict[str, Callable[[int, Findings], Any]]] = {
    "peer": HostilePeer,
    "login": lambda seed, faults: RespPortFuzzer(seed, faults, authenticated=False),
    "resp": lambda seed, faults: RespPortFuzzer(seed, faults, authenticated=True),
    "http": HttpPortFuzzer,
    "lua": LuaFuzzer,
    "dynamodb": DynamoDbFuzzer,
}
"""The fuzzers by name. `login` fuzzes the client port before authentication, and `resp` after it. `lua` and `dynamodb`
also check limits on processor time and memory.
"""
MESSAGE_DIVISORS: Final = {"lua": 100, "dynamodb": 100}
"""When all fuzzers run, these slow ones divide the requested number of messages by this factor."""
MESSAGES_DEFAULT: Final = 10_000
MESSAGES_MAX: Final = 1_000_000_000


class Report(msgspec.Struct):
    """The result of fuzzing one port."""

    port: str
    seed: int
    messages: int
    refused: int
    """Number of messages that were refused, or that closed their connection."""
    seconds: float
    memory_mib: int
    """Peak memory of the process."""
    faults: list[Finding]


def fuzz(port: str, messages: int, seed: int) -> Report:
    """Send `messages` to one port."""
    faults = Findings()
    began = time.monotonic()
    with faults.watching_logs():
        fuzzer = FUZZERS_BY_NAME[port](seed, faults)
        fuzzer.run(messages)
    seconds = round(time.monotonic() - began, 1)
    memory_mib = peak_memory_bytes() // 2**20
    return Report(port, seed, fuzzer.sent, fuzzer.refused, seconds, memory_mib, list(faults.found.values()))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the fuzzers named on the command line. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m quorate_testing.fuzz", description="Fuzz the ports of a node.")
    parser.add_argument(
        "port", choices=[*FUZZERS_BY_NAME, ALL_FUZZERS], help="which port; login: the client port before login"
    )
    parser.add_argument("--messages", type=int, default=MESSAGES_DEFAULT, help="how many (default: %(default)s)")
    parser.add_argument("--seed", type=int, help="repeat a run; drawn at random if left out")
    options = parser.parse_args(arguments)
    if not 1 <= options.messages <= MESSAGES_MAX:
        parser.error(f"--messages must be from 1 to {MESSAGES_MAX}")
    seed = secrets.randbelow(1 << 32) if options.seed is None else options.seed
    out = Console(highlight=False, soft_wrap=True, markup=False)
    found = 0
    for port in FUZZERS_BY_NAME if options.port == ALL_FUZZERS else [options.port]:
        share = MESSAGE_DIVISORS.get(port, 1) if options.port == ALL_FUZZERS else 1
        report = fuzz(port, max(1, options.messages // share), seed)
        found += len(report.faults)
        out.print(
            f"{report.port}: {report.messages} messages in {report.seconds} s (seed {seed}), {report.refused} refused,"
            f" at most {report.memory_mib} MiB, {len(report.faults)} kinds of findings"
        )
        for fault in report.faults:
            out.print(f"  {fault.count} × {fault.kind}")
            for line in fault.examples[0].splitlines():
                out.print(f"      {line}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
