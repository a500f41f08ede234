"""Hinted handoff (SOSP 2007, §4.6): a node stores writes for an unreachable replica, and delivers them later.

Read `hint` for the stored form, then `store` and `handoff`.

Invariant: a hint may be the only copy of a write, so it never expires. It is removed only after the intended replica,
or every other replica of the key, has durably acknowledged it, and only if it has not changed since it was sent.

Pure modules: `hint`.
"""
