"""A typed value is a set of named *elements* in its key's record: fields, members or counter shards.

Each element has a dot, like a sibling. Read `elements` first, then `merge`. `changes` lists what a write may request.

Merging is commutative, associative and idempotent, and ignores types. So hints, repair and backups need no code for
any type.
"""
