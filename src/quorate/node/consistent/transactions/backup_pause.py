"""Stops transactions while the nodes copy their stores for a backup, so that no backup shows half of one.

A transaction stores *intents* (pending writes) in its keys, and a *commit record* in one key, its *primary*
(`values.transactions.protocol`). The nodes make their copies at different moments. If no intent or commit record
changes during that time, a restore can resolve every intent by its primary. `quorate backup` takes all nodes through
these stages, apart from those that are down or sick (`server.backups.service`):

1. `drain`: no commit begins, and those in flight finish. So few intents remain, which could block other requests during
   the pause.
2. `freeze`: the node accepts no change of an intent or commit record, and finishes those in progress.
3. `seal`, just before the copy: the node applies all entries that its groups have accepted. From now on it accepts no
   transaction, even from a leader that the command did not reach.
4. `end`, when all nodes have made their copies.

A pause expires unless it is renewed. If backups overlap, it lasts until the last one ends. Snapshots
(`interface.snapshots`) pause transactions too, but neither renew nor end the pause of a backup.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final

from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import BACKUP_DRAIN_MS_MAX, BACKUP_PAUSE_LEASE_MS
from quorate.base.node_ports import Ports
from quorate.net.waits import pause, run
from quorate.replica.storage import NodeStorage

_POLL_MS: Final = 5


class BackupPause:
    """Pauses this node's transactions for as long as any backup or snapshot needs that."""

    def __init__(self, ports: Ports, storage: NodeStorage) -> None:
        self._ports = ports
        self._storage = storage
        self._backup_lease_token: object | None = None
        self._running_transactions = 0
        self._running_backups = 0
        self._is_frozen_for_backup = False
        self._frozen_by_snapshot: dict[int, bool] = {}
        """Id of a snapshot that pauses transactions → whether it has reached the `freeze` stage."""
        self.lapsed = False
        """True if the latest backup's pause expired before the backup ended it."""

    @property
    def holds(self) -> bool:
        """True if a backup or a snapshot is pausing transactions."""
        return self._backup_lease_token is not None or bool(self._frozen_by_snapshot)

    @property
    def is_paused_for_backup(self) -> bool:
        return self._backup_lease_token is not None

    async def wait_for_end(self) -> None:
        while self.holds:
            await pause(self._ports, _POLL_MS)

    async def outside[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work`, a part of a transaction, as soon as transactions are not paused."""
        if self.holds:
            await self.wait_for_end()
        self._running_transactions += 1
        result = await work()
        self._running_transactions -= 1
        return result

    def counted(self, close: Callable[[], None]) -> Callable[[], None]:
        """Count a transaction as running until the returned function is called in place of `close`."""

        def end() -> None:
            self._running_transactions -= 1
            close()

        self._running_transactions += 1
        return end

    def drain(self, done: Callable[[None], None]) -> None:
        """Pause new transactions for a backup, and wait for the running ones to end."""
        self._running_backups += 1
        self.renew()
        run(self._wait_until_drained(), done)

    def freeze(self, done: Callable[[bool], None] = lambda _: None) -> None:
        """Stop transactions from changing keys, and call `done` when the accepted writes are applied."""
        self._is_frozen_for_backup, self.lapsed = True, False
        self._update_frozen_flag()
        self.renew()
        self._storage.tails.when_applied(ALL_BUCKETS, done)

    def seal(self, done: Callable[[list[int]], None]) -> None:
        """Call `done` when the store may be copied. Its argument lists the partitions whose last writes could not be
        applied."""
        tails = self._storage.tails

        def on_applied(is_applied: bool) -> None:
            self._storage.commits.flush()
            done([] if is_applied else sorted({key[0] << 8 | key[1] for tail in tails.busy for key in tail.recent}))

        tails.is_being_copied = self._is_frozen_for_backup
        tails.when_applied(ALL_BUCKETS, on_applied)

    def renew(self) -> None:
        """Extend the backup's pause, which expires `BACKUP_PAUSE_LEASE_MS` after the last call."""
        lease = self._backup_lease_token = object()

        def on_lease_ended() -> None:
            if self._backup_lease_token is lease:
                self._end_backup_pause()
                self.lapsed = True

        self._ports.scheduler.call_later(BACKUP_PAUSE_LEASE_MS, on_lease_ended)

    def end(self) -> None:
        """End one backup's pause. The pause stays in force while other backups need it."""
        self._running_backups -= 1
        if self._running_backups <= 0:
            self._end_backup_pause()

    async def drain_for(self, snapshot: int) -> bool:
        """Pause transactions for a snapshot. This pause never expires, so the caller must call `end_for`.

        Returns False if some transactions are still running.
        """
        self._frozen_by_snapshot[snapshot] = False
        await self._wait_until_drained()
        return not self._running_transactions

    def freeze_for(self, snapshot: int) -> None:
        """Stop transactions from changing keys until this snapshot's pause ends."""
        self._frozen_by_snapshot[snapshot] = True
        self._update_frozen_flag()

    def end_for(self, snapshot: int) -> None:
        """End this snapshot's pause."""
        del self._frozen_by_snapshot[snapshot]
        self._update_frozen_flag()

    def _end_backup_pause(self) -> None:
        self._running_backups, self._backup_lease_token, self._is_frozen_for_backup = 0, None, False
        self._storage.tails.is_being_copied = False
        self._update_frozen_flag()

    def _update_frozen_flag(self) -> None:
        self._storage.consensus_records.frozen = self._is_frozen_for_backup or any(self._frozen_by_snapshot.values())

    async def _wait_until_drained(self) -> None:
        ends_ms = self._ports.clock.monotonic_ms() + BACKUP_DRAIN_MS_MAX
        while self._running_transactions and self._ports.clock.monotonic_ms() < ends_ms:
            await pause(self._ports, _POLL_MS)
