"""The migration of a data directory, when a node starts on it. Unlike the rest of `compat`, this does IO.

Read `upgrading` first.
"""
