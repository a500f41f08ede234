"""TODO.

Pure modules: `messages`, `rules`, `stamps`.
"""
