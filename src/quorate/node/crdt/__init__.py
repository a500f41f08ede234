"""TODO.

Pure modules: `changes`, `conditional_writes`, `counter_resets`, `edits`, `elements`, `events`, `hyperloglog`,
`marked_sums`, `merge`, `messages`, `missed_writes`, `removals`, `rescoring`, `seen`, `sketches`, `sorted_sets`, `sums`,
`writes`.
"""
