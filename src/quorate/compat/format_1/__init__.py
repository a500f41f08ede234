"""Readers of what the first release wrote. `server.cluster.upgrading` applies them to a directory.

Its data format 1 differs from today's format 2 in these ways:

    records    other layouts of records and hints, and other partitions for some keys of the default bucket
    ring       no secrets in the ring, and complete properties for each bucket
    store      other documents beside the data

It also numbered actors and writes differently (`values.versions.old_numbers`), and allowed
several siblings of one actor (`dynamo.versions.aliases`).

Each conversion recognises the old form by its content, and depends only on its input. So an interrupted upgrade can be
repeated, and replicas get the same bytes without contacting each other. For the same reason, the result of a conversion
must never change once it is released.
"""
