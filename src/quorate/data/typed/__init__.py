"""Whole collections as JSON *typed values*, for HTTP, KV.GET, export and import.

Whatever was exported can be imported again unchanged. Read `typed_values` first.
"""
