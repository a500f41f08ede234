"""What a write does to a record. Nothing here does IO or needs a running node.

Each row may use the rows below it:

    indexes        the terms under which an index lists a value
    transactions   pending writes and commit records of a consensus key
    consensus      the records of consensus keys
    collections    reads, writes and merges of large collections
    plain          puts and gets of whole values
    crdt           writes of counters and collections
    pages          trees of immutable pages
    expiry         TTLs
    versions       merging two records; contexts; retried writes
    elements       the fields, members and counter shards in a record

Start with `versions.algebra`, and then `elements.elements`. `requests` defines the kinds of write.
"""
