"""TODO.

Pure modules: `access_keys`, `users`.
"""
