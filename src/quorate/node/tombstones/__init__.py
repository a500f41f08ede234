"""Removes tombstones and expired values for good. This is called *collection*.

Read `rules` first: it says when a record may go, and why it cannot return. The `sweep` finds such records, and the
`collector` removes them. `stamps` and `missed_collections` protect a store that was set back to an older state.

Invariant: the last trace of a key is removed only after every member has confirmed, twice, that it has no older copy.

Pure modules: `messages`, `rules`, `stamps`.
"""
