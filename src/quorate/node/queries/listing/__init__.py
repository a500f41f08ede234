"""Lists the keys of a bucket, page by page. Read `listing` first.

A page lists a key if a get with the bucket's R would find it, and every page advances the cursor.
"""
