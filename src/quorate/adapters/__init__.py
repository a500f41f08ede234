"""Implements the ports of `base.ports` with real clocks, sockets and RocksDB, and exports a node's metrics.

Adapters know nothing about replication. Start with `storage.rocksdb` or `transport.tcp`.
"""
