"""TODO.

Pure modules: `deduplication`, `messages`, `operations`, `retention`.
"""
