"""The background jobs that look after stored data.

`repair` brings replicas into agreement. `tombstones` and `page_collector` remove what is no longer needed. `buckets`
rewrites or removes whole buckets, and may use those three. `restore` merges backups, and may use `buckets`.
"""
