"""The core workloads of YCSB, the Yahoo! Cloud Serving Benchmark.

The load phase inserts all keys, and is measured too. A value is a msgpack map of fields, or unstructured bytes. An
update writes a whole new value without reading (YCSB's `writeallfields`). Read-modify-write replaces one field of what
it has read. Updates of one key do not wait for each other, or the load generator would measure its own queue for the
hottest key.
"""

import itertools
import os
from collections.abc import Callable
from random import Random, choice, random
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.errors import QuorateError
from quorate_testing.bench.arrivals import Operation
from quorate_testing.bench.distributions import latest, zipfian
from quorate_testing.bench.load import Bench, Load, MissingValue, Target
from quorate_testing.bench.recorded import PhaseRecorder


class Workload(NamedTuple):
    """A YCSB workload. `reads` is its share of reads, and `write` names the kind of all its other operations."""

    reads: float
    write: str


WORKLOADS: Final = {
    "a": Workload(0.5, "update"),
    "b": Workload(0.95, "update"),
    "c": Workload(1.0, "update"),
    "d": Workload(0.95, "insert"),
    "f": Workload(0.5, "read_modify_write"),
}
NOT_APPLICABLE: Final = {"e": "it scans the keys that follow a start key, and keys are ordered only within a {tag}"}
VALUES: Final = 64
"""Number of values that are generated in advance and reused. It is large enough that compression finds no
duplicates.
"""

_decode_record: Final = msgspec.msgpack.Decoder(dict[str, bytes]).decode


class NotApplicable(msgspec.Struct):
    """The result of a workload that cannot be run."""

    phase: str
    reason: str
    applicable: bool = False

    def add(self, other: NotApplicable) -> None:
        """Ignore another process's result, because it is the same as this one."""


class WrongRecord(QuorateError):
    """A stored value does not have the fields that this run writes."""


def key_name(number: int) -> bytes:
    """YCSB's name of a key: "user" and the 64-bit FNV-1a hash of its number, without the sign."""
    value = 0xCBF29CE484222325
    for byte in number.to_bytes(8, "little"):
        value = (value ^ byte) * 0x100000001B3 % (1 << 64)
    return b"user%d" % min(value, (1 << 64) - value)


class YcsbBench(Bench):
    """A `Bench` whose phases are the `WORKLOADS`."""

    def __init__(self, bucket: Target, load: Load) -> None:
        super().__init__(bucket, load, key_name)
        self._field_names = [f"field{number}" for number in range(load.fields)]
        self._next_value = itertools.cycle([self._random_value() for _ in range(VALUES)]).__next__
        self._new_key_numbers = itertools.count(load.keys + load.process, load.processes)

    async def preload(self) -> PhaseRecorder:
        return await self._write_own_keys()

    def _operations(self, phase: str) -> Callable[[], Operation]:
        reads, kind = WORKLOADS[phase]
        keys = self._keys
        numbers = latest(keys, Random()) if kind == "insert" else zipfian(len(keys), Random())
        self._next_key = map(keys.__getitem__, numbers).__next__
        writes = {"update": self._put_any, "insert": self._insert, "read_modify_write": self._read_modify_write}
        read: Operation = ("read", self._get_any)
        write: Operation = (kind, writes[kind])
        return lambda: read if random() < reads else write

    def _random_value(self) -> bytes:
        if not self._field_names:
            return os.urandom(self._load.value_bytes)
        return msgspec.msgpack.encode({name: os.urandom(self._load.field_bytes) for name in self._field_names})

    async def _put(self, key: bytes) -> None:
        await self._bucket.put(key, self._next_value())

    async def _put_any(self) -> None:
        await self._bucket.put(self._next_key(), self._next_value())

    async def _insert(self) -> None:
        key = key_name(next(self._new_key_numbers))
        await self._put(key)
        self._keys.append(key)  # Reads may choose this key only after its insert is acknowledged.

    async def _read_modify_write(self) -> None:
        key = self._next_key()
        got = await self._bucket.get(key)
        if not got:
            raise MissingValue("a key has no value; run the load phase first")
        await self._bucket.put(key, self._modify_record(got), got.context)

    def _modify_record(self, got: Any) -> bytes:
        if not self._field_names:
            return self._next_value()
        try:
            record = _decode_record(got.siblings[0].data)
        except msgspec.DecodeError:
            raise WrongRecord("the bucket holds values with another layout; run the load phase again") from None
        record[choice(self._field_names)] = os.urandom(self._load.field_bytes)
        return msgspec.msgpack.encode(record)
