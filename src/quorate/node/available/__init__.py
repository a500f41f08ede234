"""Always-writable buckets, in which concurrent writes merge.

Read `plain` first, which coordinates whole values, and `replica`, which answers coordinators. `merging` (counters and
collections) and `expiry` (changes of TTLs) build on `plain`. All three may use `leases` and `retries`.
`combined_writes` keeps hot keys cheap.
"""
