"""TODO.

Pure modules: `messages`.
"""
