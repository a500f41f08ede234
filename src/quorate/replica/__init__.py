"""This node's stores: records, hints, pages, the logs of replica groups, and what it remembers about recent writes.

Read `storage` first, which assembles them. `values` adds collections and counters to the paper's store, and
`new_versions` builds the record for a write. `streamer` scans the store for background jobs. Nothing here coordinates a
request.

A background job removes a record or hint only if it is unchanged since the job read it.
"""
