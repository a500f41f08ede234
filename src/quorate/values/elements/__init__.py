"""A typed value is a set of named elements in its key's record.

Each element has a dot, like a sibling. Read `elements` first, then `merge`. `changes` lists what a write may request.

Merging is commutative, associative and idempotent, and ignores types. So hints, repair and backups need no code for
any type.

Rejected alternatives:
- One record for each field. Changes of several fields would not be atomic.
- One element for each increment. A counter would grow without bound.
- Undo a write whose coordinator had missed something. Other nodes have already dropped what it replaced.
- Undo a `GETDEL` whose client has left. A `DEL` of an absent key leaves no trace, so a deleted value could return.
- Send only the command. A replica that missed an earlier command could not merge it.
"""
