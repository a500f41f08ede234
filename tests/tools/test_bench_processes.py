"""The processes of `quorate bench`: when one has ended, the others end without a traceback, and report the cause."""

import multiprocessing
import socket
from collections.abc import Iterator
from multiprocessing import Pipe

import pytest

from quorate.base.errors import QuorateError
from quorate_testing.bench import processes
from quorate_testing.bench.load import Load
from quorate_testing.bench.processes import Cluster, ProcessLost, receive, run_phases
from tests.support.processes.free_ports import held_port
from tests.tools.bench_fakes import FakeCluster

LOAD = Load(concurrency=2, seconds=0.05, value_bytes=10, keys=4, warm_up=0.0)


@pytest.fixture
def nowhere() -> Iterator[Cluster]:
    """Yield a cluster whose port refuses all connections."""
    with held_port() as port:
        yield Cluster(f"127.0.0.1:{port}", None, 200.0, b"b")


class PhasesAwaitingExit(list[str]):
    """A list of phases that delays the run until the load processes have exited."""

    def __iter__(self) -> Iterator[str]:
        for process in multiprocessing.active_children():
            process.join()
        return super().__iter__()


def test_a_load_process_exits_quietly_if_its_parent_died_with_unread_messages(
    nowhere: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "connect", FakeCluster())
    first, pipe = Pipe()
    pipe.send("unread")
    first.close()
    processes.serve(first, pipe, nowhere, LOAD, checked=False)


@pytest.mark.parametrize("last_words", [b"", b"\0\0\0\xffa message of 255 bytes that breaks off"])
@pytest.mark.parametrize("unread", [True, False])
def test_receiving_from_a_load_process_that_died_raises_process_lost(last_words: bytes, unread: bool) -> None:
    ours, theirs = Pipe()
    if unread:
        ours.send("put")
    with socket.socket(fileno=theirs.fileno()) as raw:
        raw.sendall(last_words)
        raw.detach()
    theirs.close()
    with pytest.raises(ProcessLost, match="ended unexpectedly"):
        receive(ours)


def test_bench_reports_the_error_that_ended_its_load_processes_instead_of_their_exit(nowhere: Cluster) -> None:
    with pytest.raises(QuorateError, match=nowhere.node) as raised:
        run_phases(nowhere, LOAD, 2, PhasesAwaitingExit(["put"]), print)
    assert not isinstance(raised.value, ProcessLost)
