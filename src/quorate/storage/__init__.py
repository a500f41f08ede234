"""The layer between the protocol and the storage engine: group commit, checksums, and a cache of records.

Read `commit_queue` first. Invariants:

- A write is acknowledged only when its write batch has reached the operating system, or the disk if it is synced.
- Everything stored has a checksum, and damaged bytes are never returned as data.
"""
