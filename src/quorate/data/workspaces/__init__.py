"""The private copies of keys on which a transaction runs. Read `workspace` first, then `drafts` and `draft_puts`.

`one_key` is the workspace for an always-writable key.
`operations` lets a command end without a coroutine where its workspace answers at once.
Nothing here writes to the node: `data.transactions` commits what the drafts have recorded.
"""
