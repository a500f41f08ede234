"""Removes a damaged record that no replica can restore.

An exchange normally replaces a damaged record. If the other replicas have since removed the key, its bytes would stay
and make this replica refuse reads of it for ever. They cannot be removed at once: this replica would answer "not found"
while the only good copy may be unreachable. So they are removed after a comparison with *every* other replica.

Only exchanges that began after the damage was found count, because earlier trees still included the record.
"""

from __future__ import annotations

import logging

from quorate.dynamo.parts import Parts

log = logging.getLogger(__name__)


class Damage:
    """Tracks, for each damaged record, the replicas that could not restore it."""

    def __init__(self, parts: Parts) -> None:
        self._ports = parts.ports
        self._view = parts.view
        self._storage = parts.storage
        self._at_begin: dict[int, list[bytes]] = {}
        """Partition → the damaged keys that were known when the running exchange began."""
        self._compared: dict[bytes, set[int]] = {}
        """Damaged key → the peers that have been compared since, without restoring it."""

    def on_exchange(self) -> None:
        """Call this before each exchange."""
        damaged = self._storage.trees.damaged_keys()
        self._compared = {key: peers for key, peers in self._compared.items() if key in damaged}
        self._at_begin = {}
        for key in damaged:
            self._at_begin.setdefault(key[0] << 8 | key[1], []).append(key)

    def on_compared(self, peer: int, partition: int, n: int) -> None:
        """Record that a partition of scheme `n` is equal here and at `peer`. Removes the records that no replica
        has."""
        for key in self._at_begin.get(partition, ()):
            if self._storage.trees.scheme_of(key) == n and self._storage.trees.counts_as_absent(key):
                peers = self._compared.setdefault(key, set())
                peers.add(peer)
                if peers.issuperset(self._view.placements_of(n)[partition].other_read_replicas):
                    del self._compared[key]
                    self._storage.records.remove_damaged(key)
                    self._ports.count("damaged_records_removed")
                    log.warning("no replica has the damaged record under key %r any more: its bytes are removed", key)
