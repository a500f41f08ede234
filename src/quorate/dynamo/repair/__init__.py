"""Anti-entropy with Merkle trees (SOSP 2007, §4.7), and the bootstrap of a replica that is new or has lost data.

Read `merkle` first, and `trees` for how a node maintains its trees. `anti_entropy` chooses a peer, `exchange` compares
with it, and `exchange_responder` answers. `bootstrap` keeps a replica out of reads until exchanges have restored it.
Buckets with the same replicas form a *scheme* (`dynamo.ring.schemes`), here often called `n`, and share their trees.

Invariant: repair only merges whole records and creates no versions, so it cannot bring back an overwritten value.

Pure modules: `merkle`, `messages`, `reconcile`.
"""
