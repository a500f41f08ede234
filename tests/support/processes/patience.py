"""Repeats a request that timed out because the machine was busy. A wrong answer is never retried.

A node waits one second for the others, and any process may stall for longer. Use this only for requests that are safe
to repeat.
"""

import subprocess
import time
from collections.abc import Callable, Iterable
from urllib.error import HTTPError

from redis import ResponseError

from quorate.base.errors import OutcomeUnknown, Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.exit_codes import OUTCOME_UNKNOWN, UNAVAILABLE
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, Cluster, run_cli

_PAUSE_S = 0.1
PATIENT_CLIENTS = f"""\
import functools, quorate.aio
for module in (quorate, quorate.aio):
    module.connect = functools.partial(module.connect, timeout_ms={PATIENT_TIMEOUT_MS})
del functools, module, quorate
"""
"""Code that gives the Python clients a longer time limit. Prepend it to a program that the test cannot change, such as
an example from the manual."""


def make_patient(ports: Iterable[int], password: str | None = None) -> None:
    """Give the nodes of `quorate up` at these client ports the longer time limit `PATIENT_TIMEOUT_MS`."""
    for port in ports:
        with Link(f"127.0.0.1:{port}", password) as link:
            link.command("CONFIG", "SET", "request_timeout_ms", PATIENT_TIMEOUT_MS)


def run_patiently(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run `quorate get` or `put` with a longer time limit, for nodes that the test does not start itself."""
    return run_cli(*arguments, "--timeout-ms", str(PATIENT_TIMEOUT_MS))


def retry_until_answered[T](request: Callable[[], T]) -> T:
    """Return the result of `request`, and retry it after temporary errors. It may use a `Link`, redis-py or urllib."""
    ends_s = time.monotonic() + EVENT_TIMEOUT_S
    while True:
        try:
            return request()
        except (Unavailable, OutcomeUnknown, ResponseError, HTTPError) as error:
            if not _is_temporary(error) or time.monotonic() > ends_s:
                raise
        time.sleep(_PAUSE_S)


def _is_temporary(error: Exception) -> bool:
    if isinstance(error, HTTPError):
        with error:
            return error.code in (503, 504)
    return not isinstance(error, ResponseError) or str(error).startswith(("UNAVAILABLE", "OVERLOADED", "UNKNOWN"))


def retry_until_success(cluster: Cluster, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run a command of the CLI until it succeeds."""

    def attempt() -> subprocess.CompletedProcess[bytes]:
        done = cluster.cli(*arguments)
        if done.returncode in (UNAVAILABLE, OUTCOME_UNKNOWN):
            raise Unavailable(done.stderr.decode())
        assert done.returncode == 0, done.stderr.decode()
        return done

    return retry_until_answered(attempt)
