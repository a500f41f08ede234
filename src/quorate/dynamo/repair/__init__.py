"""TODO.

Pure modules: `merkle`, `messages`, `reconcile`.
"""
