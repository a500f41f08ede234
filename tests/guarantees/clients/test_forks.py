"""A forked process has its own connections and operation ids.

Most tests run this file as a program, because a test process has threads and must not fork.
"""

import asyncio
import multiprocessing
import os
import pickle
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

import pytest
import uvloop

import quorate
import quorate.aio
from quorate.client.wire import commands
from tests.support.processes.cluster import ENVIRONMENT
from tests.support.processes.cluster import Cluster as RealCluster

# --- Helpers that fork. For similar bugs, compare aerospike-client-python#78, flask-cqlalchemy#27.


TIMEOUT_S = 120


def run_program(name: str, address: str) -> str:
    """Run one of the functions below in a separate process, and return its output."""
    done = subprocess.run(
        [sys.executable, "-m", __name__, name, address],
        env={**ENVIRONMENT, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_in_child(work: Callable[..., None], *arguments: Any) -> int:
    """Run `work` in a child process that exits without cleanup. Returns its process id."""
    child = os.fork()
    if child:
        return child
    code = 1
    try:
        work(*arguments)
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        os._exit(code)


def wait_for(children: list[int]) -> None:
    assert [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children] == [0] * len(children)


def add_and_check(bucket: Any, own: str) -> None:
    """Write and read keys that no other process uses, and check the values."""
    context = bucket.get(own).context
    for number in range(40):
        context = bucket.put(own, [own, number], context)
        found = bucket.get(own)
        assert found.value == [own, number], f"{own} {number}: {found}"


# --- The programs.


def one_after_the_other(address: str) -> None:
    """Connect first and then fork workers, as a web application does when it connects at import time."""
    bucket = quorate.connect(address, timeout_ms=20_000).bucket("one")

    def add(name: str) -> None:
        found = bucket.get("cart")
        bucket.put("cart", (found.value or []) + [name], found.context)

    def update(name: str) -> None:
        bucket.update("updated", lambda names: (names or []) + [name])

    def delete(_: str) -> None:
        bucket.delete("deleted", bucket.get("deleted").context)

    bucket.put("deleted", 1)
    names = ["anna", "bert", "cleo"]
    for name in names:
        for work in (add, update, delete):
            wait_for([run_in_child(work, name)])
    assert bucket.get("cart").value == bucket.get("updated").value == names
    assert not bucket.get("deleted")


def while_calls_are_in_flight(address: str) -> None:
    """Fork while other threads are in the middle of calls, and fork each child again."""
    bucket = quorate.connect(address, timeout_ms=20_000).bucket("busy")
    done = threading.Event()
    failures: list[BaseException] = []

    def go_on(own: str) -> None:
        try:
            while not done.is_set():
                add_and_check(bucket, own)
        except BaseException as error:
            failures.append(error)

    def work(own: str) -> None:
        add_and_check(bucket, own)
        wait_for([run_in_child(add_and_check, bucket, own + "'s child")])
        add_and_check(bucket, own)

    threads = [threading.Thread(target=go_on, args=(f"thread {number}",)) for number in range(4)]
    for thread in threads:
        thread.start()
    add_and_check(bucket, "main thread")  # This leaves idle connections for the child to inherit.
    wait_for([run_in_child(work, f"child {number}") for number in range(5)])
    done.set()
    for thread in threads:
        thread.join()
    assert not failures, failures


async def _write_and_check_async(bucket: Any, own: str) -> None:
    context = (await bucket.get(own)).context
    for number in range(40):
        context = await bucket.put(own, [own, number], context)
        assert (await bucket.get(own)).value == [own, number]


def asynchronous(address: str) -> None:
    """Use an asynchronous client in several event loops in turn, and in children that are forked while a loop runs."""

    async def connect() -> Any:
        return await quorate.aio.connect(address, timeout_ms=20_000)

    async def fork_in_the_midst(client: Any, run: Callable[..., Any]) -> None:
        bucket = client.bucket(run.__module__)
        busy = [asyncio.create_task(_write_and_check_async(bucket, f"task {number}")) for number in range(4)]
        await _write_and_check_async(bucket, "first")
        children = [run_in_child(run, _write_and_check_async(bucket, f"child {number}")) for number in range(3)]
        await asyncio.gather(*busy, _write_and_check_async(bucket, "second"))
        await asyncio.to_thread(wait_for, children)

    for run in (asyncio.run, uvloop.run):
        client = run(connect())
        wait_for([run_in_child(run, _write_and_check_async(client.bucket("before"), run.__module__))])
        run(fork_in_the_midst(client, run))
        run(_write_and_check_async(client.bucket("after"), run.__module__))
        run(client.close())


def pools(address: str) -> None:
    """Use a client with `multiprocessing`, both as a global and as an argument."""
    global shared
    shared = quorate.connect(address, timeout_ms=20_000).bucket("pool")
    with multiprocessing.get_context("fork").Pool(4) as pool:
        assert pool.map(_put_and_get, range(40)) == list(range(40))
    for handed_over in (shared, quorate.connect(address)):
        try:
            pickle.dumps(handed_over)
        except TypeError as error:
            print(error)


shared: Any = None


def _put_and_get(number: int) -> Any:
    shared.put(f"k{number}", number)
    return shared.get(f"k{number}").value


# --- The tests.


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.parametrize("program", [one_after_the_other, while_calls_are_in_flight, asynchronous])
def test_a_forked_child_does_not_share_connections_with_its_parent(
    shared_cluster: RealCluster, program: Callable[..., None]
) -> None:
    run_program(program.__name__, shared_cluster.address(1))


@pytest.mark.slow
@pytest.mark.integration
def test_a_client_works_in_a_process_pool_but_cannot_be_pickled(shared_cluster: RealCluster) -> None:
    told = run_program(pools.__name__, shared_cluster.address(1)).splitlines()
    assert len(told) == 2 and all("connect in the process that uses it" in line for line in told)


def test_forked_processes_generate_different_operation_ids() -> None:
    """This holds for a `fork`, which the client can detect, and for a snapshot of a virtual machine, which it
    cannot."""
    state = commands._random.getstate()
    ids = [commands.operation_id() for _ in range(10_000)]
    commands._random.setstate(state)
    ids += [commands.operation_id() for _ in range(10_000)]
    assert len(set(ids)) == 20_000
    assert {len(str(one)) for one in ids} == {19} and max(ids) < 1 << 63
    state = commands._random.getstate()
    wait_for([run_in_child(_assert_new_random_state, state)])


def _assert_new_random_state(state: object) -> None:
    assert commands._random.getstate() != state


if __name__ == "__main__":
    globals()[sys.argv[1]](sys.argv[2])
