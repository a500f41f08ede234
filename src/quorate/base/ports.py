"""The ports: the interfaces through which a node reaches clocks, randomness, the network and the disk.

Production implements them with uvloop, TCP and RocksDB. The simulator runs the same node on virtual time, a seeded
network, and an engine that forgets unsynced writes. All calls and callbacks run on one thread.

`asyncio` itself cannot serve as a port: it runs timers with equal deadlines in no fixed order, so a simulation could
not be replayed from its seed.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from typing import Any, Protocol

import msgspec

from quorate.base.errors import StorageError
from quorate.base.members import Departed, Member


class Clock(Protocol):
    """A machine's two clocks. Measure durations only with the monotonic one."""

    def wall_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump in either direction."""

    def monotonic_ms(self) -> float:
        """Return the milliseconds since an arbitrary fixed moment. The value never decreases."""


class Rng(Protocol):
    """A source of randomness: seeded in the simulator, and from the operating system in production."""

    def random(self) -> float:
        """Return a float in [0, 1)."""

    def below(self, bound: int) -> int:
        """Return an integer in [0, bound)."""

    def token_bytes(self, size: int) -> bytes: ...


class Cancellable(Protocol):
    def cancel(self) -> None: ...


class Scheduler(Protocol):
    """The event loop. Callbacks with the same deadline run in the order in which they were scheduled."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` in the next iteration, after everything that is already due."""

    def call_last(self, callback: Callable[[], None]) -> None:
        """Like `call_soon`, but `callback` may run as early as the end of this iteration. It is used to flush
        output."""

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> Cancellable: ...


class PeerHandler(Protocol):
    """The callbacks through which a transport reports to its node. Members are named by their numbers.

    When two members connect, they exchange greetings (`node.admin.peers.incarnations`) before `on_connected` and any
    message.
    """

    @property
    def incarnation(self) -> int:
        """A number that changes whenever this node restarts or its store is replaced."""

    def greet(self, member: int) -> bytes:
        """Return the greeting to send to `member` when it connects."""

    def on_greeting(self, member: int, incarnation: int, greeting: bytes) -> str:
        """Check the greeting of a connecting member. Returns the reason to refuse it, or "". Raises `PeerError`."""

    def ask(self, member: int, answered: Callable[[bool], None]) -> None:
        """Test whether `member` responds on its current connection. Calls `answered` once: False if it disconnects."""

    def on_displaced(self, reason: str) -> None:
        """Called when another process with this node's identity has taken its place. `reason` is for the operator."""

    def on_message(self, member: int, message: Any, age_ms: float) -> None:
        """Handle a `PeerMessage` from `member` that spent about `age_ms` in transit."""

    def on_connected(self, member: int) -> None: ...

    def on_disconnected(self, member: int) -> None:
        """Called when the connection to `member` ends. Messages that were on their way to it may be lost."""

    def on_candidacy(self, message: Any, answer: Callable[[Any], None]) -> None:
        """Handle a request to join from a node that holds the cluster secret. Call `answer` immediately or never."""

    def on_removed(self, reason: str) -> None:
        """Called when a member reports that this node was removed from the cluster. `reason` is for the operator."""


class Transport(Protocol):
    """Sends messages to other members. Messages can be lost, and can be reordered across reconnections.

    Requests carry their remaining time, and the transport reports how long each was in transit (`net.age`). So a node
    can drop expired requests without synchronised clocks.
    """

    def send(self, member: int, message: Any) -> bool:
        """Queue a `PeerMessage` for the frame that leaves at the end of this iteration of the event loop.

        Returns False, and never sends the message, if there is no connection or its buffer is full.
        """

    def flush(self, member: int) -> None:
        """Send the frame for `member` now. A frame is delivered whole, so later messages would delay its first ones."""

    def set_preface(self, message: Any) -> None:
        """Send `message` once on each present and future connection, ahead of its next messages. It replaces the
        earlier preface, and an idle connection does not carry it."""

    def connected(self, member: int) -> bool: ...

    def heard_ms(self, member: int) -> float:
        """The monotonic time at which bytes last arrived from `member`, or minus infinity if it is not connected."""

    def is_overdue(self, member: int) -> bool:
        """True if `member` is connected, but its ping is overdue. Unlike `heard_ms`, asking causes no traffic."""

    def exchanged(self, member: int) -> tuple[int, int]:
        """Return the numbers of frames sent to and received from `member` since this process started."""

    def waiting_bytes(self, member: int) -> int:
        """Return the approximate number of bytes that are queued for `member`."""

    def arriving_bytes(self, member: int) -> int:
        """Return the size of the frame from `member` that has partly arrived, or 0 if there is none."""

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        """Stay connected to `members`, apart from this node itself, and disconnect all other peers.

        `departed` lists the removed members. They are refused, unless their number is in `lingering`: those may still
        have data to hand over. An authenticated peer with a higher number than any known one is admitted, because it
        must have joined in a ring that this node has not received yet.
        """


class Space(IntEnum):
    """The separate, ordered key spaces of an engine. A write batch is atomic even if it spans several."""

    DATA = 0
    META = 1
    HINTS = 2


class Witness(IntEnum):
    """Whether a reopened store is current or an old copy.

    The engine finds out from a note that it keeps outside the store. That note lasts until the machine reboots.
    """

    AGREES = 0
    """The store is as the node's last process left it."""
    SILENT = 1
    """It is unknown whether the store is current: the machine has rebooted, or the store was moved, copied, or restored
    on another machine."""
    DISAGREES = 2
    """The store is an older copy: the node has already run with a newer state of this store."""


class OpenReport(msgspec.Struct, frozen=True):
    """What an engine found when it was opened."""

    fresh: bool
    """True if the store was just created. It is empty, whatever the node may have held before."""
    clean: bool
    """True if the store was closed properly, or is new."""
    may_have_lost_writes: bool
    """True if writes may be missing: the machine crashed, the log was torn, or the store was copied while in use."""
    witness: Witness = Witness.AGREES
    """Whether the store is as the node last left it, or an older copy."""


WriteOperation = tuple[Space, bytes, bytes | None]
"""One operation in a write batch: (space, key, value). A value of None deletes the key."""


class Pin(Protocol):
    """A snapshot of `Space.DATA`. It holds on to memory and files until it is closed."""

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start ≤ key < end, in order. A new scan ends this one. May raise `StorageError`."""

    def close(self) -> None: ...


Row = tuple[Space, bytes]
"""The address of a value in an engine: (space, key)."""


class DiskReads(Protocol):
    """Keeps an engine's reads off the event loop. A row is *cold* if reading it would wait for the disk."""

    waited_ms: float
    """The total time for which gets and scans have made the event loop wait for the disk."""

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        """Call `on_speed(True)` whenever reads turn out to be slow, and `on_speed(False)` when they are fast again."""

    def is_cold(self, row: Row) -> bool:
        """True if reading `row` would probably wait for the disk. It may be wrong just after `warm`. Never raises."""

    def warm(self, row: Row, done: Callable[[Row], None]) -> None:
        """Read `row` into the engine's cache in the background, and call `done(row)` on the event loop.

        The value and any error are discarded, because a write may change the row during the read. The caller must limit
        the number of concurrent calls.
        """

    def watch_errors(self, on_error: Callable[[StorageError], None]) -> None:
        """Call `on_error` on the event loop after a read that the disk has failed. Damaged data does not count."""

    def retry_failed_read(self, done: Callable[[StorageError | None], None]) -> None:
        """Repeat the last failed read in the background, and call `done` on the event loop with its error, if any."""


class BatchedScan(Iterator[tuple[bytes, bytes]]):
    """A forward scan that can return many rows in one call, for a third of the cost of each row."""

    __slots__ = ()

    @abstractmethod
    def take(
        self, rows_max: int, bytes_max: int, is_over: Callable[[], bool]
    ) -> tuple[list[tuple[bytes, bytes]], bool]:
        """Return the next rows, and True if a limit has stopped the reading before the end of the range."""


class Engine(Protocol):
    """An ordered key-value store on this node's disk. Every method may raise `StorageError`.

    After `write` returns, the batch survives a killed process. After `sync` completes, it survives a power cut. If
    either fails, it is undefined which operations were stored, and the caller must put the node in read-only mode.
    """

    @property
    def report(self) -> OpenReport: ...

    @property
    def reads(self) -> DiskReads: ...

    def get(self, space: Space, key: bytes) -> bytes | None: ...

    def get_many(self, space: Space, keys: list[bytes]) -> list[bytes | None]:
        """Return the value of each key, or None. It is cheaper than separate gets, especially for neighbouring keys."""

    def scan(self, space: Space, start: bytes, end: bytes, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start ≤ key < end as they were when the scan began, in key order or in `reverse`."""

    def bulk_scan(self, space: Space, start: bytes, end: bytes, caches: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, for long ranges: it reads far ahead. Its rows are cached only if `caches` is true."""

    def pin(self) -> Pin:
        """Take a snapshot. Raises `Overloaded` if earlier snapshots hold too much memory."""

    def write(self, batch: Sequence[WriteOperation]) -> None:
        """Apply all operations, or none, in order."""

    def delete_range(self, space: Space, start: bytes, end: bytes, size_bytes: int = 0) -> None:
        """Delete the keys with start ≤ key < end, as one write whose cost does not depend on their number.

        `size_bytes` estimates their size, by which the engine decides when to free their space.
        """

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        """Flush all earlier writes to the disk in the background, and then call `done` on the event loop."""

    def write_count(self) -> int:
        """Return a number that rises by one with each operation that is written, synced or not."""

    def data_bytes(self) -> int:
        """Return the approximate size of the stored records, for reports and plans."""

    def free_fraction(self) -> float:
        """Return the fraction of the file system that is free. The value may be a second old.

        Raises `StorageError` if the store's directory has disappeared or has become read-only.
        """

    def close(self) -> None:
        """Flush, mark the store clean and release it. Idempotent."""
