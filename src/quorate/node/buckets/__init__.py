"""Changes whole buckets: their properties, their mode of `conflicts`, and their deletion or replacement.

Read `bucket_epochs` first: one decision of the members deletes or replaces all keys of a bucket. `bucket_changes` sets
properties, and `conversion_rules` explains a change of `conflicts`.

Invariants: a change of `conflicts` keeps the value that a read returned. A deleted bucket's keys never return, and a
write that is acknowledged after the deletion is not lost (`late_write_rules`).

Pure modules: `bucket_epochs`, `conversion_rules`, `late_write_rules`, `messages`, `table_names`.
"""
