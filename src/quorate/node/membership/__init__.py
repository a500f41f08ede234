"""TODO.

Pure modules: `messages`, `secrets`, `workers`.
"""
