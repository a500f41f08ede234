"""TODO.

Pure modules: `conditional_writes`, `lease_table`, `messages`, `taken_versions`, `takes`.
"""
