"""DynamoDB's tables, items and streams. Read `table` first for the stored layout, and then `writes` and `reads`.

Each table is a `conflicts=none` bucket, so reads can be consistent. An item commits in one transaction with its stream
record and its update record. Values are validated once, when they arrive (`values`), and are never changed in
place.
"""
