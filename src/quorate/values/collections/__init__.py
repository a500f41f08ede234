"""Reads, writes and merges of collections that may be stored in pages (`values.pages`).

Read `members` (reads) first, then `partial_records` (writes) and `merge`. A leader works on an `open_value`.
Invariants:

- A paged collection behaves exactly like the same elements stored in the record.
- Work that grows with the collection runs in steps, between which the node serves other requests.
"""
