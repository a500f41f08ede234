"""Each member's work after a bucket was converted (`conversion`) or deleted (`dropped_buckets`).

A change of `conflicts` keeps the value that a read returned. A deleted bucket's keys never return, and a write that is
acknowledged after the deletion is not lost (`late_writes`).
"""
