"""TODO.

Pure modules: `envelope`.
"""
