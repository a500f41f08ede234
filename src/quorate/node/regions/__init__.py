"""Replication between regions. Read `replication` first.

A write is acknowledged in its own region, and crosses to each other region once. An unreachable region delays no
client, unless the bucket has `w=each`.

Pure modules: `messages`.
"""
