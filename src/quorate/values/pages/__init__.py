"""The trees of immutable pages that store large collections. Read `tree` first, then `layout`.

A record holds only the roots, so the cost of a write depends on the size of the change, not of the collection. Equal
collections have equal trees, so replicas still compare records by digest. `replica.pages` stores the pages.

Rejected alternatives:
- One record for each member. Every pop would leave a tombstone.
- `RENAME` keeps the tree. A replica of the new key may already know its dots, and would drop the members.
"""
