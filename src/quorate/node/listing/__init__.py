"""Listing the keys of a bucket, page by page. Read `listing` first.

A page is as true as a get of each of its keys, and every page advances the cursor.

Pure modules: `messages`.
"""
