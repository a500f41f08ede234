"""The state that all sessions of a server share."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from quorate.base import limits
from quorate.base.admission.client_memory import ClientMemory
from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.ports import Clock, Scheduler
from quorate.base.reply_codes import describe_large_value
from quorate.data.key_locks import KeyLocks
from quorate.data.keys import Key
from quorate.data.long_steps import LongSteps
from quorate.data.waiting import WaitQueues
from quorate.interface.store import Store


class TransactionTooLarge(CallerError):
    """A transaction exceeds one of the node's limits."""


def too_many_bytes_error(verb: str, bytes_max: int) -> TransactionTooLarge:
    """Return the error for a transaction that exceeds `bytes_max`. `verb` is "reads" or "writes"."""
    return TransactionTooLarge(
        f"a script or transaction {verb} at most {bytes_max} bytes, so nothing was changed. "
        "Split it, or raise transaction_bytes_max"
    )


class Database:
    """A node's store, with the ports and caches that operations need. `random` returns a float in [0, 1)."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        scheduler: Scheduler,
        random: Callable[[], float],
        memory: ClientMemory | None = None,
        value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT,
    ) -> None:
        self.store = store
        self.clock = clock
        self.scheduler = scheduler
        self.random = random
        self.memory = memory or ClientMemory(clock)
        self.value_bytes_max = value_bytes_max
        self.limit_transactions(limits.TRANSACTION_KEYS_MAX_DEFAULT, limits.TRANSACTION_BYTES_MAX)
        self.taken: dict[Key, frozenset[bytes]] = {}
        """For each key, the members that this node's pops are removing right now. Other pops avoid choosing them."""
        self.locks = KeyLocks()
        self.long_steps = LongSteps(clock, scheduler)
        self.lines = WaitQueues(store, scheduler)
        """The queues of blocked clients that wait for a key to change."""
        self.contended: dict[Key, float] = {}
        """Maps each key to the time of the last transaction conflict on it."""
        self.waiting: dict[tuple[Key, ...], list[Any]] = {}
        """The commit groups that are waiting for locks, by their list of keys."""
        self.commit_group_by_key: dict[Key, Any] = {}
        """Maps each key of a waiting transaction to the latest small commit group that uses the key."""
        self.transaction_reads: Counter[bool] = Counter()
        """How many keys the read commands of transactions have found (True), and have not found (False)."""
        self.workspaces = 0
        """The number of workspaces created so far, which gives each a unique id."""

    def limit_transactions(self, keys_max: int, bytes_max: int) -> None:
        self.transaction_keys_max, self.transaction_bytes_max = keys_max, bytes_max

    def is_contended(self, key: Key) -> bool:
        """True if a transaction recently lost a race on this key, so that an attempt without its lock would likely
        fail."""
        lost_ms = self.contended.get(key)
        return lost_ms is not None and self.clock.monotonic_ms() - lost_ms < limits.CONTENDED_MS

    def note_contention(self, keys: Iterable[Key]) -> None:
        if len(self.contended) >= limits.CONTENDED_KEYS_MAX:
            self.contended.clear()
        self.contended.update(dict.fromkeys(keys, self.clock.monotonic_ms()))

    def check_key_count(self, count: int) -> None:
        """Raise `TransactionTooLarge` if a transaction may not use this many keys."""
        if count > self.transaction_keys_max:
            raise TransactionTooLarge(
                f"an atomic command, script or transaction can use at most {self.transaction_keys_max} keys, so "
                "nothing was changed. Split it, or raise transaction_keys_max"
            )

    def check_transaction_bytes(self, size_bytes: int, verb: str) -> None:
        """Raise `TransactionTooLarge` if a transaction may not read or write this much."""
        if size_bytes > self.transaction_bytes_max:
            raise too_many_bytes_error(verb, self.transaction_bytes_max)

    def check_value(self, value: bytes) -> None:
        """Raise `CallerError` if a string is too large."""
        if len(value) > self.value_bytes_max:
            raise CodedError(describe_large_value(self.value_bytes_max, len(value)), Code.VALUE_TOO_LARGE)
