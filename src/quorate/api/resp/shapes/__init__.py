"""Runs a MULTI on keys of always-writable buckets, where no transaction is possible.

Read `classify` first: it decides by the queued commands how EXEC can keep its promise, or that it cannot.
"""
