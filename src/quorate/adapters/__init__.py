"""Implements the ports of `base.ports` with real clocks, sockets and RocksDB, and exports a node's metrics.

Adapters know nothing about replication. Start with `adapters.storage.rocksdb` or `adapters.transport.tcp`.

`runtime/`, `storage/` and `transport/` do not import each other.
"""
