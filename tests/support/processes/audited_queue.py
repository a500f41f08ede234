"""A job queue on real nodes, whose clients can tell afterwards whether any command was lost or has run twice.

Each job has a unique name. On each node, one client pushes jobs, one pops them, and one moves them to a list of its
own. Each cycles through lone commands, pipelines, `MULTI`s and scripts, and the last two also block. No client retries.
"""

import itertools
import json
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import redis

from tests.support.processes.settled import eventually

WAITING, RECEIPTS = "queue:waiting", "queue:receipts"
PUSH_FORMS = ("lone", "pipeline", "multi", "script")
TAKE_FORMS = ("blocking", "lone", "blocking", "pipeline", "blocking", "multi", "blocking", "script")
BATCH_JOBS = 2
BLOCK_S = 0.5
PAUSE_S = 0.02
_SCRIPT = """
local replies = {}
for place, command in ipairs(cjson.decode(ARGV[1])) do replies[place] = redis.call(unpack(command)) end
return replies
"""


def _send(db: redis.Redis, form: str, commands: list[tuple], *keys: str) -> list:
    if form == "script":
        return db.eval(_SCRIPT, len(keys), *keys, json.dumps(commands))
    pipeline = db.pipeline(transaction=form == "multi")
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline.execute()


def _jobs_in(form: str) -> int:
    return 1 if form in ("lone", "blocking") else BATCH_JOBS


class AuditedQueue:
    """The clients run inside a `with` block. `connect` returns a client of a node, which must not retry."""

    def __init__(self, connect: Callable[[int], redis.Redis], nodes: Sequence[int]) -> None:
        self._connect = connect
        self._nodes = nodes
        self._stopping = threading.Event()
        self._numbers = itertools.count()
        self._outages = dict.fromkeys(nodes, 0)
        """Grows at the start and the end of each outage of a node, so it is odd during one."""
        self._pop_locks = {node: threading.Lock() for node in nodes}
        self._successes = {(node, step): 0 for node in nodes for step in (self._push, self._pop, self._move)}
        self._acknowledged: list[bytes] = []
        self._atomic_pushes: list[list[bytes]] = []
        self._popped: list[bytes] = []
        self._targets = {node: f"queue:moved{next(self._numbers)}" for node in nodes}
        self._moved: dict[str, list[bytes]] = {}
        self._moves_in_doubt: Counter[str] = Counter()

    def __enter__(self) -> AuditedQueue:
        self._pool = ThreadPoolExecutor(len(self._successes))
        self._clients = [self._pool.submit(self._repeat, *client) for client in self._successes]
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._pool.shutdown()
        for client in self._clients:
            client.result()

    def leader(self) -> int:
        found: list[int] = []

        def is_known() -> bool:
            with self._connect(self._nodes[0]) as db:
                members = json.loads(db.execute_command("KV.STATUS"))["members"]
            reports = [member.get("report") or {} for member in members]
            found[:] = [node for node in self._nodes if reports[node - 1].get("groups", {}).get("leading")]
            return len(found) == 1

        eventually("one node leads", is_known)
        return found[0]

    @contextmanager
    def outage(self, node: int) -> Iterator[None]:
        """Allow errors on `node`. Its pops pause, because a job whose reply is cut off would look like a lost one."""
        self._outages[node] += 1
        with self._pop_locks[node]:
            yield
        self._outages[node] += 1

    def wait_for_progress(self) -> None:
        """Wait until each client of a running node has used all its forms."""
        before = {client: count for client, count in self._successes.items() if not self._outages[client[0]] % 2}

        def has_progressed() -> bool:
            assert not any(client.done() for client in self._clients), "a client has failed"
            return all(self._successes[client] >= count + len(TAKE_FORMS) for client, count in before.items())

        eventually("all clients make progress", has_progressed)

    def check(self) -> None:
        """Compare the replies with the stored data, after the clients have stopped."""
        with self._connect(self._nodes[0]) as db:
            jobs, receipts = Counter(self._popped + db.lrange(WAITING, 0, -1)), db.hgetall(RECEIPTS)
            for target, replies in self._moved.items():
                stored = db.lrange(target, 0, -1)
                assert stored[: len(replies)] == replies, f"{target} differs from the replies to its moves"
                assert len(stored) <= len(replies) + self._moves_in_doubt[target], f"a move to {target} has run twice"
                jobs.update(stored)
        assert not (repeated := [job for job, count in jobs.items() if count > 1]), f"repeated: {repeated}"
        assert not (lost := [job for job in self._acknowledged if job not in jobs]), f"lost: {lost}"
        for batch in self._atomic_pushes:
            counts = {count for job in batch for count in (jobs[job], int(receipts.get(job, 0)))}
            assert len(counts) == 1, f"half applied: {batch}"

    def _repeat(self, node: int, step: Callable[[redis.Redis, int, str], None]) -> None:
        forms = itertools.cycle(PUSH_FORMS if step == self._push else TAKE_FORMS)
        with self._connect(node) as db:
            while not self._stopping.is_set():
                outages = self._outages[node]
                try:
                    step(db, node, next(forms))
                    self._successes[node, step] += 1
                except redis.RedisError:
                    if outages == self._outages[node] and not outages % 2:
                        raise
                    self._stopping.wait(PAUSE_S)

    def _push(self, db: redis.Redis, node: int, form: str) -> None:
        names = [f"{form}-n{node}-{next(self._numbers)}" for _ in range(_jobs_in(form))]
        commands: list[tuple] = [("RPUSH", WAITING, name) for name in names]
        if form in ("multi", "script"):
            commands += [("HINCRBY", RECEIPTS, name, 1) for name in names]
            self._atomic_pushes.append([name.encode() for name in names])
        _send(db, form, commands, WAITING, RECEIPTS)
        self._acknowledged.extend([name.encode() for name in names])

    def _pop(self, db: redis.Redis, node: int, form: str) -> None:
        if self._outages[node] % 2:
            self._stopping.wait(PAUSE_S)
            return
        with self._pop_locks[node]:
            if form == "blocking":
                replies = (db.blpop(WAITING, BLOCK_S) or ())[1:]
            else:
                replies = _send(db, form, [("LPOP", WAITING)] * _jobs_in(form), WAITING)
        self._popped.extend([job for job in replies if job])

    def _move(self, db: redis.Redis, node: int, form: str) -> None:
        target = self._targets[node]
        moved, words = self._moved.setdefault(target, []), (WAITING, target, "LEFT", "RIGHT")
        command = ("BLMOVE", *words, BLOCK_S) if form == "blocking" else ("LMOVE", *words)
        try:
            moved += filter(None, _send(db, form, [command] * _jobs_in(form), WAITING, target))
        except redis.RedisError:
            self._moves_in_doubt[target] = _jobs_in(form)
            self._targets[node] = f"queue:moved{next(self._numbers)}"
            raise
