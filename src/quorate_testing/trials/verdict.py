"""Checks a finished trial: the clients' history, the recorded disk writes (*side files*) and the final stores.

The checks are those of `sim/checks/checkers.py`, the simulator's observer and `replay.py`. A trial needs two extra
steps:

- A real node's reply shows values without dots. A value identifies its write, and the reply's context and timestamp
  select one of that write's dots. If several dots fit, the reply is wrong only if it is wrong with each.
- The final records are read with the production engine. Each store must match its side file exactly (check "store").

Rejected: checking values alone (contexts cover dots, so values do not show what was replaced), and asking the nodes for
their dots (a faulty node could misreport them). A seed repeats a trial's choices but not its timing, so reproduce a
finding in the simulator.
"""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from typing import Final

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.errors import DamagedRecord
from quorate.base.ports import Engine, Space
from quorate.dynamo.versions.record import Record, Sibling
from quorate.server.directory.data_directory import DataDirectory
from quorate.storage.envelope import unpack
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, ReadEntry, Violation, WriteEntry
from quorate_testing.sim.checks import checkers
from quorate_testing.sim.checks.sessions import check_sessions
from quorate_testing.sim.observers.observer import Observer, readable_record
from quorate_testing.trials.cluster import RealCluster
from quorate_testing.trials.replay import Replay
from quorate_testing.trials.workload import LAST_WRITE_WINS_BUCKETS, STRICT, Answer, Workload

REPLICAS: Final = 3
NEVER_STORED: Final = (0, 1)
"""The dot of a value that never reached a disk, because its coordinator overwrote it first. No clock covers it."""
_END_KEY: Final = b"\xff" * 8
"""Sorts after every storage key and every hint's key."""


def open_stores(cluster: RealCluster, stack: ExitStack) -> dict[int, Engine]:
    """Open the stores of all nodes, which must have exited. `stack` closes them."""
    engines: dict[int, Engine] = {}
    for number, node in cluster.nodes.items():
        directory = DataDirectory.open(node.data)
        stack.callback(directory.close)
        engine = RocksDbEngine(directory.store_path, lambda deliver: deliver())
        stack.callback(engine.close)
        engines[number] = engine
    return engines


def check_trial(cluster: RealCluster, workload: Workload) -> tuple[list[Violation], Replay]:
    """Run all checks. The faults must have ended, and the nodes must have exited."""
    with ExitStack() as stack:
        engines = open_stores(cluster, stack)
        replay = Replay(cluster.record, cluster.names, cluster.replicas, cluster.hosts)
        replay.run(workload.writes, engines)
        stores = {number: read_all_stored(engine, Space.DATA) for number, engine in engines.items()}
        violations = replay.violations
        for number, engine in engines.items():
            hints = read_all_stored(engine, Space.HINTS)
            if hints:
                violations.append(Violation(Check.CONVERGENCE, f"n{number} keeps {len(hints)} hints after healing"))
            contents = replay.contents[number]
            violations += check_store(number, contents[Space.DATA], stores[number])
            violations += check_store(number, contents[Space.HINTS], hints)
    history = make_history(cluster, workload.writes, workload.answers, replay.observer)
    names = {cluster.locate(bucket, key): bucket for bucket, key in workload.keys}
    violations += check_history(cluster, history, names, stores, replay)
    return violations, replay


def read_all_stored(engine: Engine, space: Space) -> dict[bytes, bytes]:
    return dict(engine.scan(space, b"", _END_KEY))


def check_store(number: int, recorded: Mapping[bytes, bytes], stored: Mapping[bytes, bytes]) -> list[Violation]:
    """Check that a node's final store holds exactly what its recorded writes add up to."""
    wrong = [key for key in sorted({*recorded, *stored}) if recorded.get(key) != stored.get(key)]
    return [
        Violation(
            "store",
            f"n{number} was given {_describe_value(recorded.get(key))} for {key!r}, "
            f"and its store holds {_describe_value(stored.get(key))}",
        )
        for key in wrong
    ]


def _describe_value(value: bytes | None) -> str:
    return "nothing" if value is None else f"{len(value)} bytes ending in {value[-8:].hex()}"


def check_history(
    cluster: RealCluster,
    history: History,
    names: Mapping[bytes, bytes],
    stores: Mapping[int, Mapping[bytes, bytes]],
    replay: Replay,
) -> list[Violation]:
    """Run the simulator's checks. `names` has the bucket of each storage key, and `stores` each member's records."""
    violations: list[Violation] = []
    observer = replay.observer
    writes = checkers.group_writes_by_key(history.writes)
    finals: dict[bytes, Record] = {}
    for stored_key, bucket in names.items():
        replicas = cluster.replicas(stored_key)
        bodies = {number: _unpack_body(number, stored_key, held.get(stored_key)) for number, held in stores.items()}
        violations += checkers.check_replicas_equal(stored_key, replicas, bodies)
        final = readable_record(stored_key, stores[replicas[0]].get(stored_key)) or checkers.EMPTY_RECORD
        finals[stored_key] = final
        mine = writes.get(stored_key, [])
        whole = replay.with_expired(stored_key, final)
        violations += checkers.check_no_loss(mine, whole, observer, bucket in LAST_WRITE_WINS_BUCKETS)
        violations += checkers.check_no_resurrection(mine, final, observer)
    violations += checkers.check_quorum_reads(history, observer, REPLICAS)
    violations += checkers.check_replies(history, writes, observer)
    violations += checkers.check_failed_never_appears(history, observer, finals)
    violations += check_sessions(history, observer, REPLICAS, finals=finals).violations
    return violations


def _unpack_body(number: int, stored_key: bytes, stored: bytes | None) -> bytes | None:
    try:
        return None if stored is None else unpack(stored_key, stored)[2]
    except DamagedRecord:
        return b"damaged on n%d" % number


def make_history(
    cluster: RealCluster, writes: list[WriteEntry], answers: Sequence[Answer], observer: Observer
) -> History:
    """Convert the trial's operations to a `History`, with the dots of all returned values."""
    by_key = checkers.group_writes_by_key(writes)
    by_value: dict[tuple[bytes, bytes], WriteEntry] = {
        (write.storage_key, write.value): write for write in writes if not write.delete
    }
    reads = []
    for answer in answers:
        stored_key = cluster.locate(answer.bucket, answer.key)
        read = ReadEntry(
            stored_key,
            answer.r,
            answer.invoked_us,
            answer.completed_us,
            answer.clock,
            [],
            answer.bucket in STRICT,
            answer.wall_ms,
            answer.session,
        )
        for value, time_ms in answer.rows:
            candidates = candidates_of(by_value.get((stored_key, value)), value, time_ms, answer, observer)
            read.siblings.append(_consistent_candidate(read, candidates, by_key, observer))
        reads.append(read)
    return History(writes=writes, reads=reads)


def candidates_of(
    write: WriteEntry | None, value: bytes, time_ms: int, answer: Answer, observer: Observer
) -> list[Sibling]:
    """Return the siblings that one returned value may be, because a retried write has several dots. Never empty."""
    dots = observer.dots_of(write) if write is not None else []
    known = observer.dots.get(write.storage_key, {}) if write is not None else {}
    found = [known[dot] for dot in dots if answer.clock.get(dot[0], 0) >= dot[1] and known[dot].time >> 16 == time_ms]
    return found or [Sibling(*NEVER_STORED, time_ms << 16, value)]


def _consistent_candidate(
    read: ReadEntry,
    candidates: Sequence[Sibling],
    writes: Mapping[bytes, Sequence[WriteEntry]],
    observer: Observer,
) -> Sibling:
    """Return a candidate sibling with which the reply passes the checks, or else the last candidate."""
    for candidate in candidates[:-1]:
        alone = ReadEntry(
            read.storage_key, read.r, read.invoked_us, read.completed_us, read.clock, [candidate], wall_ms=read.wall_ms
        )
        if not checkers.check_replies(History(reads=[alone]), writes, observer):
            return candidate
    return candidates[-1]
