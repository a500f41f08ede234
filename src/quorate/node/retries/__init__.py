"""TODO.

Pure modules: `attempts`, `deduplication`, `messages`, `operations`, `retention`.
"""
