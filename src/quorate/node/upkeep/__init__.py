"""The background jobs that look after stored data.

`repair` brings replicas into agreement. `tombstones` and `page_collector` remove what is no longer needed. `buckets`
rewrites or removes whole buckets, and may use those three. `restore` merges backups, and may use `buckets`.
`durability` finds out for clients where their writes are stored.

Rejected alternatives:
- Remove tombstones after a fixed time, or once a majority has them. A replica that returns later brings the value back.
- A log of writes as hints. It grows with the traffic, and replays overwritten values.
- Merkle trees of hashes of hashes. A write would rehash its leaf's keys, or the trees would lag.
- Copy RocksDB's files to a new replica. They mix partitions, and would bypass hash trees, indexes and concurrent
  writes.
- Ask all replicas before "not found". One dead node would make every absent key unavailable.
"""
