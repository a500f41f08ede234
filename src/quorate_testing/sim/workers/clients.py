"""The clients of the workers workload. Half of them find their database's master through Sentinel.

Each database has a key with unique values, which must be linearizable. Transactions move amounts between the accounts
of several databases, whose sum must stay 0.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.api.resp.server import RespServer
from quorate.base.databases import DATABASES, PREFIXES
from quorate.base.keyspace import split_name
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import WorkloadData
from quorate_testing.sim.mixed.redis_port import NOT_DONE, Connection, RedisPorts, Words, final_reply, to_model_reply
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.registers.history import LINEARIZABLE, READ, WRITE, Operation
from quorate_testing.sim.registers.zones import check_zones
from quorate_testing.sim.transactions.bursts import Bursts
from quorate_testing.sim.transactions.dialogue import Table
from quorate_testing.sim.workers.hosts import PINNED_BUCKET, SPREAD_BUCKET

Key = tuple[int, str]
"""A database, and a name in it."""
Done = Callable[[Any], None]

CHECK_NAME: Final = "workers"
REGISTERS: Final[tuple[Key, ...]] = (
    *[(database, "key") for database in range(DATABASES)],
    *[(0, f"{SPREAD_BUCKET}:{number}") for number in range(6)],
    (0, f"{PINNED_BUCKET}:key"),
)
ACCOUNTS: Final = tuple(f"{PREFIXES[database].decode()}account" for database in (0, 1, 14, 15))
SENTINELS: Final = 3


def _command(verb: str, key: Key, *arguments: str) -> list[Words]:
    return [("SELECT", str(key[0])), (verb, key[1], *arguments)]


class DatabaseClients(Bursts):
    """Sends reads, writes and transactions, and judges their replies."""

    def __init__(self, cluster: Cluster, streams: Streams, trace: Trace, clients: int) -> None:
        super().__init__(
            cluster, streams, trace, clients, Table(lambda: cluster.loop.now_us), streams.stream("workers")
        )
        self._ports = RedisPorts(cluster)
        self._sizes = ValueSizes(streams)
        self._histories: dict[Key, list[Operation]] = {key: [] for key in REGISTERS}

    def names(self) -> list[tuple[bytes, bytes]]:
        registers = [PREFIXES[database].decode() + name for database, name in REGISTERS]
        return [split_name(name.encode()) for name in (*registers, *ACCOUNTS)]

    def workload_data(self) -> WorkloadData:
        return super().workload_data()._replace(register_names=self.names())

    def take_turn(self, number: int, rng: SeededRng, done: Done) -> None:
        key = rng.choice(REGISTERS)
        request = rng.choice((self.read, self.write))
        if rng.chance(0.1):
            self.audit(number, done)
        elif rng.chance(0.2):
            payer, payee = rng.sample(ACCOUNTS, 2)
            self._send("transfer", number, [["MULTI"], ["DECR", payer], ["INCR", payee], ["EXEC"]], done)
            self.on_transaction(number)
        elif rng.chance(0.5):
            sentinel = rng.choice([one for one, machine in self._cluster.machines.items() if machine.ready][:SENTINELS])
            self.find_master(key[0], sentinel, lambda master: request(key, master, done) if master else done(None))
        else:
            request(key, number, done)

    def touch(self, key: str, rng: SeededRng) -> None:
        """Do nothing, because the transfers soon meet every locked account."""

    def find_master(self, database: int, number: int, done: Done) -> None:
        """Call `done` with the master that a node names, or with 0 if that does not run."""

        def answered(reply: Any) -> None:
            address = ":".join(reply) if isinstance(reply, list) else ""
            running = [one.own for one in self._cluster.machines.values() if one.ready]
            done(next((one.number for one in running if one.client_address == address), 0))

        question = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"{SENTINEL_NAME}-db{database}")
        self._send("sentinel", number, [question], answered)

    def read(self, key: Key, number: int, done: Done) -> None:
        self._send("read", number, _command("GET", key), partial(self._record, key, None, self.table.now_us(), done))

    def write(self, key: Key, number: int, done: Done) -> None:
        value = self._sizes.pad(f"v{next(self.table.numbers)}")
        record = partial(self._record, key, value, self.table.now_us(), done)
        self._send("write", number, _command("SET", key, value), record)

    def grow(self, database: int, size_bytes: int, number: int, done: Done) -> None:
        """Store a value that makes plans place the database by its size."""
        self._send("grow", number, [("SELECT", str(database)), ("SETRANGE", "ballast", str(size_bytes), "x")], done)

    def _record(self, key: Key, written: str | None, sent_us: int, done: Done, reply: Any) -> None:
        history = self._histories[key]
        if not isinstance(reply, Error):
            history.append(Operation(WRITE if written else READ, written or reply, sent_us, self.table.now_us()))
        elif written:
            history.append(Operation(WRITE, written, sent_us, outcome=FAILED if reply is NOT_DONE else UNKNOWN))
        done(reply)

    def audit(self, number: int, done: Done) -> None:
        def answered(reply: Any) -> None:
            if not isinstance(reply, Error) and sum(int(balance or 0) for balance in reply) != 0:
                self.table.report_violation(CHECK_NAME, f"the accounts do not add up to 0: {reply}")
            done(reply)

        self._send("audit", number, [["MGET", *ACCOUNTS]], answered)

    def connect(self, number: int) -> Connection:
        """Connect to a node, whose front end starts if necessary."""
        connection = self._ports.connect(number)
        machine = self._cluster.machines[number]
        server = machine.front_ends[-1]
        assert machine.node is not None and isinstance(server, RespServer)
        machine.node.consensus.groups.preferred_leader = server.sentinel.preferred_leader
        if number == 1 and not server.subscriptions.sentinel_libraries():
            # A master that hands its role back pauses its clients only if one of them listens.
            self._ports.connect(number).send([("SUBSCRIBE", "+switch-master")], lambda replies: None)
        return connection

    def _send(self, kind: str, number: int, pipeline: list[Words], done: Done) -> None:
        connection = self.connect(number)

        def answered(replies: list[Any]) -> None:
            self._trace_client(1, KIND_RESULT, f"n{number} → {replies[-1]!r:.200}")
            connection.hang_up()
            self.turns_in_flight -= 1
            reply = to_model_reply(pipeline[-1], final_reply(replies))
            self.table.count(f"{kind} {FAILED if isinstance(reply, Error) else OK}")
            done(reply)

        self.turns_in_flight += 1
        self._trace_client(1, KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, pipeline))}")
        connection.send(pipeline, answered)

    def judge(self) -> None:
        for key, history in self._histories.items():
            found = check_zones(history)
            if found.verdict != LINEARIZABLE:
                self.table.report_violation(CHECK_NAME, f"{key} is {found.verdict}: {found.explanation}")
