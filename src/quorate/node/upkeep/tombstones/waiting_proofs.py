"""Queues *proofs*: batches of deleted or expired records whose removal all members have confirmed once (`collector`).

Each proof waits three minutes for a second round of confirmations, so the size of this queue limits the rate of
removal. Proofs are compressed, from about 200 bytes per key to 20. Confirming one hash for a whole key range would need
no queue, but a write to any key in the range would invalidate it.
"""

import zlib
from collections import deque
from typing import Final

import msgspec

Entry = tuple[bytes, int]
"""A storage key and the digest of its record."""

_PROOF_OVERHEAD_BYTES: Final = 500
_BYTES_PER_PARTITION: Final = 50
"""The memory that a queued batch takes for each of its partitions. `_PROOF_OVERHEAD_BYTES` is the batch's fixed
overhead."""
_decode_entries: Final = msgspec.msgpack.Decoder(list[Entry]).decode


class RemovalGroup:
    """Records that the background scan (`sweep`) proposes for removal together."""

    def __init__(self, whole: bool) -> None:
        self.whole = whole
        """True if nothing in any record of the batch is live."""
        self.horizon_ms = 0
        """Each record of the batch has a sibling that was deleted or expired before this time."""
        self.entries: list[Entry] = []
        self.overdue = 0
        """The number of records that should have been removed by now."""
        self.size_bytes = 0


class RemovalTerms(msgspec.Struct, frozen=True, gc=False):
    """The parameters of one batch's removal. They are the same in both rounds of confirmation and in the final
    `Collect` message."""

    ring_version: int
    horizon_ms: int
    stamp: int
    whole: bool


class Proof:
    """A batch that all members have confirmed once. They are asked again at `due_ms` on the monotonic clock."""

    def __init__(self, terms: RemovalTerms, entries: list[Entry], overdue: int, due_ms: float) -> None:
        self.terms = terms
        self.overdue = overdue
        self.due_ms = due_ms
        self.count = len(entries)
        self.lowest, self.highest = min(entries)[0], max(entries)[0]
        self.partitions = partitions_of(entries)
        self._compressed_entries = zlib.compress(msgspec.msgpack.encode(entries), 1)

    def entries(self) -> list[Entry]:
        return _decode_entries(zlib.decompress(self._compressed_entries))

    @property
    def size_bytes(self) -> int:
        return _PROOF_OVERHEAD_BYTES + len(self._compressed_entries) + _BYTES_PER_PARTITION * len(self.partitions)


class WaitingProofs:
    """A first-in, first-out queue of proofs. The caller limits its length and its `size_bytes`."""

    def __init__(self) -> None:
        self._proofs: deque[Proof] = deque()
        self._proofs_by_partition: dict[int, list[Proof]] = {}
        self.size_bytes = 0
        self.records = 0
        self.overdue = 0

    def __len__(self) -> int:
        return len(self._proofs)

    def add(self, proof: Proof) -> None:
        self._proofs.append(proof)
        for partition in proof.partitions:
            self._proofs_by_partition.setdefault(partition, []).append(proof)
        self._adjust_totals(proof, 1)

    def is_due(self, now_ms: float) -> bool:
        return bool(self._proofs) and self._proofs[0].due_ms <= now_ms

    def next_due_ms(self) -> float:
        return self._proofs[0].due_ms

    def take(self) -> Proof:
        """Remove and return the oldest proof."""
        proof = self._proofs.popleft()
        for partition in proof.partitions:
            del self._proofs_by_partition[partition][0]
        self._adjust_totals(proof, -1)
        return proof

    def digests_between(self, lowest: bytes, highest: bytes, oldest_version: int) -> set[int]:
        """The digests of all queued records with storage keys from `lowest` to `highest`, and possibly of others."""
        found = {
            proof: None
            for partition in range(int.from_bytes(lowest[:2], "big"), int.from_bytes(highest[:2], "big") + 1)
            for proof in self._proofs_by_partition.get(partition, ())
            if proof.lowest <= highest and lowest <= proof.highest and proof.terms.ring_version >= oldest_version
        }
        return {digest for proof in found for _, digest in proof.entries()}

    def _adjust_totals(self, proof: Proof, sign: int) -> None:
        self.size_bytes += sign * proof.size_bytes
        self.records += sign * proof.count
        self.overdue += sign * proof.overdue


def partitions_of(entries: list[Entry]) -> list[int]:
    return [int.from_bytes(prefix, "big") for prefix in dict.fromkeys([key[:2] for key, _ in entries])]
