"""TTLs in always-writable buckets, where one replica may extend a TTL while another lets the key expire.

Read `strings` and `node.available.expiry.operation` first, then `key_epochs` for collections and counters. Invariants:

- A change of a string's TTL creates no version, so it never overwrites a concurrent put or revives a replaced value.
- If one side of a partition extends a TTL and the other lets the key expire, the key survives. So writes leave expired
  values in the record while an extension may still arrive (`late_extensions`, `values.plain.unread`).

`fields` has the TTLs of hash fields.
"""
