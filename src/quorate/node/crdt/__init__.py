"""TODO.

Pure modules: `changes`, `edits`, `elements`, `events`, `merge`, `messages`, `missed_writes`, `removals`, `rescoring`,
`seen`, `shard_resets`, `sketches`, `sorted_sets`, `sums`, `writes`.
"""
