"""TODO.

Pure modules: `hint`.
"""
