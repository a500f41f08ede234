"""Users, their rights and their passwords. Read `users` first.

Users are part of the cluster metadata, so `changes` applies each change on all nodes. Only hashes of passwords are
stored, and nodes that are not members never receive them.

Pure modules: `access_keys`, `users`.
"""
