"""Stores the pages of this node's large collections. Read `store` first, which also lists the invariants."""
