"""TODO.

Pure modules: `completions`, `messages`, `register_values`, `registers`.
"""
