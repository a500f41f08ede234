"""TODO.

Pure modules: `lease_table`, `messages`, `taken_spans`, `takes`.
"""
