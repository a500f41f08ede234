"""TODO.

Pure modules: `adoption`, `conflicts`, `incremental_write`, `layout`, `long_edits`, `long_writes`, `mark_trees`,
`members`, `merge`, `messages`, `missing`, `page_log`, `page_set`, `partial_records`, `puts`, `selections`, `tree`.
"""
