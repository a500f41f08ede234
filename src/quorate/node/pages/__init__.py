"""Large collections, stored as trees of immutable pages. The record holds only the roots, so the cost of a write
follows the change and not the size of the collection.

Read `tree` and `layout` first, then `partial_records` (writes) and `merge`. `replica/` stores and moves pages.
Invariants:

- Equal collections have equal trees, so replicas still compare records by digest.
- A paged collection behaves exactly like the same elements stored in the record.
- Work that grows with the collection runs in steps, between which the node serves other requests.

Pure modules: `adoption`, `conflicts`, `incremental_write`, `layout`, `long_edits`, `long_writes`, `members`, `merge`,
`messages`, `missing`, `page_log`, `page_set`, `partial_records`, `puts`, `reset_trees`, `selections`, `tree`.
"""
