"""The pages on one node: storing them, moving them to and from peers, and removing those that are no longer used.

Read `store` first, which also lists the invariants, then `transfer` and `collector`.
"""
