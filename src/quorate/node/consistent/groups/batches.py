"""Runs a program batch at a group's leader. `programs` runs each of its programs.

A batch travels as a `RunPrograms`, which is forwarded and retried like any write. Its replies are stored in a *batch
key*, a tombstone in the same group. They form one log entry with its writes, so the batch takes effect once, even if
the group is split later.

The programs of one connection form a *sequence*. The leader runs a prefix of each sequence, and says why it stopped.
The sender has at most one batch under way for a connection, so the leader keeps no state to preserve the order.
"""

from typing import Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import (
    BATCH_PROGRAMS_MAX,
    BATCH_REPLIES_BYTES_MAX,
    ONE_ROUND_RECORDS_BYTES_MAX,
    ONE_ROUND_WRITES_BYTES_MAX,
)
from quorate.base.ports import Clock
from quorate.base.traffic import LARGE_PUT_BYTES
from quorate.dynamo.load import Load
from quorate.dynamo.requests import Outcome, PutResult
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.node.consistent.groups.key_writes import KeyWrite
from quorate.node.consistent.groups.programs import NOT_RUN, GroupKeys
from quorate.values.requests import Delivery, RunPrograms
from quorate.values.transactions.protocol import DECLINED, NEXT_BATCH, OWN_BATCH, ProgramBatch, RunsPrograms
from quorate.values.versions.contexts import time_of

_BATCH_MS_MAX: Final = 10.0
"""After this long, the remaining programs are left to the next batch, so that other requests can run."""
_TOMBSTONE_RENEWAL_MS: Final = 10_000
"""The tombstone that stores a batch's replies is rewritten at this age, so that garbage collection cannot remove it."""

_decode_batch: Final = msgspec.msgpack.Decoder(ProgramBatch).decode


class ProgramBatchRun:
    """One attempt to run a batch. It changes nothing until the caller appends the keys that `conclude` returns."""

    def __init__(self, keys: GroupKeys, runner: RunsPrograms | None, clock: Clock, delivery: Delivery) -> None:
        self._keys = keys
        self._runner = runner
        """None on a node without a front end, which declines all programs."""
        self._clock = clock
        self._delivery = delivery
        self._ends_ms = clock.monotonic_ms() + _BATCH_MS_MAX
        self._outcomes: list[Outcome] = []
        self._has_run = False
        self._replies_bytes = self._puts = self._hits = self._misses = 0
        self.is_held = False
        """True if all of the batch's programs come from one connection, and the first must wait briefly."""

    def run(self, encoded: bytes) -> None:
        """Run the programs of an encoded batch. Raises `CallerError`. If `keys.cold` then lists any keys, the caller
        should load them from disk, and run the batch again."""
        try:
            batch: ProgramBatch = _decode_batch(encoded)
        except msgspec.DecodeError as error:
            raise CallerError(f"a batch cannot be decoded: {error}") from error
        if sum([len(programs) + 1 for programs in batch]) > 2 * BATCH_PROGRAMS_MAX:
            raise CallerError(f"a batch has at most {BATCH_PROGRAMS_MAX} programs")
        for programs in batch:
            self._run_sequence(programs, len(batch) == 1)

    def _run_sequence(self, programs: list[bytes], is_alone: bool) -> None:
        keys = self._keys
        for place, program in enumerate(programs):
            reply = self._attempt(program)
            if reply is not None:
                self._outcomes.append(reply)
                continue
            if keys.cold or keys.is_held or keys.to_read_ahead:
                self.is_held = keys.is_held and is_alone and not self._has_run
                self._outcomes.append(DECLINED if self.is_held else OWN_BATCH)
            else:
                self._outcomes.append(NEXT_BATCH if keys.is_postponed and self._has_run else DECLINED)
            keys.drop_program()
            if keys.cold and is_alone:
                self._find_cold_keys(programs[place + 1 :])
            else:
                keys.cold = []
            if self._has_run or not is_alone:
                keys.to_read_ahead = ()
            return

    def _attempt(self, program: bytes) -> bytes | None:
        """Run a program, and return its reply. If this returns None, the caller must undo the program's writes."""
        keys = self._keys
        if self._has_run and self._clock.monotonic_ms() > self._ends_ms:
            keys.postpone()
            return None
        reply = self._run_program(program)
        if reply is None or keys.is_declined:
            return None
        changed = keys.changed()
        # Limit the size of the replies that will be stored in the batch key. They must fit there, because a reply may
        # be the only copy of a popped element.
        is_stored = bool(changed) or keys.has_written or keys.publication is not None or self._delivery.attempt > 0
        read_bytes_max = ONE_ROUND_RECORDS_BYTES_MAX if keys.opener.ahead else ONE_ROUND_WRITES_BYTES_MAX
        if self._replies_bytes + len(reply) > (BATCH_REPLIES_BYTES_MAX if is_stored else read_bytes_max):
            keys.postpone()
            return None
        self._puts += bool(changed) or not keys.hits + keys.misses
        self._hits += keys.hits
        self._misses += keys.misses
        keys.keep_program(changed)
        self._has_run = True
        self._replies_bytes += len(reply)
        return reply

    def _run_program(self, program: bytes) -> bytes | None:
        return None if self._runner is None else self._runner.run(program)

    def _find_cold_keys(self, programs: list[bytes]) -> None:
        """Run `programs` and undo them, to find all the keys that they need from disk, which are then read together."""
        for program in programs:
            if self._clock.monotonic_ms() > self._ends_ms:
                return
            self._run_program(program)
            self._keys.drop_program()

    def conclude(self, request: RunPrograms) -> tuple[PutResult, list[KeyWrite]]:
        """Return the result of the batch's put, and the keys that the batch may have written."""
        keys = self._keys
        is_valid, writes = not keys.unloaded and keys.close_values(), keys.used()
        result, holder = PutResult(EMPTY_CONTEXT, 0, tuple(self._outcomes)), writes[0].value
        if not is_valid:
            result, writes = NOT_RUN, writes[:1]
        if self._delivery.attempt or (keys.has_written and result.done):
            if keys.wall_ms() - (time_of(holder.record) >> LOGICAL_BITS) > _TOMBSTONE_RENEWAL_MS:
                holder.advance()
            holder.complete(self._delivery, request, result)
        return result, writes

    def count(self, load: Load, writes: list[KeyWrite]) -> None:
        """Count the programs in the request metrics, and pass the keys that may have grown to the large-key report. The
        batch has already been counted as one put."""
        load.measures.puts["ok"] += max(0, self._puts - 1)
        load.measures.gets["ok"] += self._hits
        load.measures.gets["not_found"] += self._misses
        for write in writes[1:]:
            record = write.value.record
            if write.body and record is not None and (record.elements or len(write.body) >= LARGE_PUT_BYTES):
                partition, bucket, key = split_storage_key(write.key)
                load.traffic.note_write(partition, bucket, key, len(write.body), True)
